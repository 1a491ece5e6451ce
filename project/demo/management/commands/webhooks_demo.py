"""`webhooks_demo`: run the end-to-end demo."""

import os
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand

from project.demo import environment
from project.demo.customers import HOSTS


class Command(BaseCommand):
    """Starts the demo in its own environment, without this process's settings."""

    help = "Demonstrate delivery, retries, the circuit breaker and recovery with local receivers."
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare --once."""
        parser.add_argument(
            "--once",
            action="store_true",
            help="Exit after the scenarios. The exit status is 0 only if all checks pass.",
        )

    def handle(self, *args: Any, once: bool, **options: Any) -> None:
        """Prepare a run and replace this process with it, so that it receives signals directly."""
        run = environment.prepare(HOSTS, once=once)
        arguments = environment.build_command(run, once=once)
        os.chdir(environment.ROOT)
        os.execve(arguments[0], arguments, environment.build_environment(run))
