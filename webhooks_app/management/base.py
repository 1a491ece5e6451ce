"""Shared code for management commands: error reporting, time options and running jobs."""

import io
import shlex
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Any

from django.core.management.base import BaseCommand, CommandError, OutputWrapper
from django.db import DatabaseError
from django.utils import timezone, translation

from ..actions.jobs.runner import run_until_finished
from ..conf import require_valid
from ..core.text.times import parse_time
from ..core.validation import InvalidValue
from ..db.transactions import UNMIGRATED_MESSAGE, is_missing_schema_error
from ..exceptions import ActionError, ConfigurationError, InvalidRequest
from ..models import Job
from ..pages.jobs import describe_job
from ..scrubbing import protect_error_reports


class AppCommand(BaseCommand):
    """Base class for all of the app's commands."""

    def run_from_argv(self, argv: list[str]) -> None:
        """Run from the command line, escaping the characters that the output's encoding lacks."""
        # Windows writes to files and pipes in a legacy encoding.
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(errors="backslashreplace")
        super().run_from_argv(argv)

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the command, with secrets kept out of Sentry's reports."""
        protect_error_reports()
        return super().execute(*args, **options)


class DatabaseCommand(AppCommand):
    """Base class for commands that use the database. It reports expected errors without a traceback."""

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the command, converting action, configuration and missing-table errors to CommandError."""
        try:
            if options.get("skip_checks"):
                require_valid()
            return super().execute(*args, **options)
        except ActionError as error:
            raise CommandError(error.full_message) from error
        except ConfigurationError as error:
            raise CommandError(str(error)) from error
        except DatabaseError as error:
            if is_missing_schema_error(error):
                raise CommandError(UNMIGRATED_MESSAGE) from error
            raise

    def check(self, *args: Any, **options: Any) -> None:
        """Run the system checks. An invalid setting stops the command even if its check is silenced."""
        super().check(*args, **options)
        require_valid()


TIME_OPTION_HELP = "a timestamp with a time zone (2026-01-31T10:00Z) or an age (30m, 12h, 7d)"


def parse_time_option(name: str, text: str | None) -> datetime | None:
    """Parse a timestamp or an age for the option `name`. Raise CommandError if it is invalid."""
    if text is None:
        return None
    try:
        return parse_time(text, now=timezone.now())
    except InvalidValue as error:
        raise CommandError(f"--{name}: {error.message}") from None


def format_confirmation(command: str, options: Mapping[str, Any], **selection: object) -> str:
    """Return the shell command that confirms a preview, with the settings that `options` chose for it."""
    words = ["python", "manage.py", command]
    project = {name: options.get(name) for name in ("settings", "pythonpath")}
    for name, values in (project | selection).items():
        option = f"--{name.replace('_', '-')}"
        for value in filter(None, values if isinstance(values, list | tuple) else [values]):
            text = value.isoformat() if isinstance(value, datetime) else value
            # With "=", a value can start with a hyphen.
            words.append(option if value is True else f"{option}={text}")
    return shlex.join([*words, "--yes"])


@contextmanager
def name_options(**options_by_argument: str) -> Iterator[None]:
    """Make validation errors name the command's options. By default, an option has its argument's name."""
    try:
        yield
    except InvalidRequest as error:
        messages = (
            f"--{options_by_argument.get(path, path)} {message}" if path else message
            for path, message in error.errors
        )
        raise CommandError("; ".join(messages)) from error


PROGRESS_INTERVAL_SECONDS = 2.0


def run_job(job: Job, *, progress: OutputWrapper | None = None) -> Job:
    """Run a job in this process until it finishes, and return it. Workers can run parts of the job too.

    The job's progress is written to the stream `progress`. Raise CommandError unless the job succeeds.
    """
    next_report_at = 0.0

    def report(job: Job) -> None:
        nonlocal next_report_at
        if progress is not None and (job.finished_at or time.monotonic() >= next_report_at):
            # `str` replaces the red style of stderr.
            progress.write(f"Job {job.public_id}: {_describe(job)}", style_func=str)
            next_report_at = time.monotonic() + PROGRESS_INTERVAL_SECONDS

    run_until_finished(job, progress=report)
    if job.state != Job.State.SUCCEEDED:
        reason = f"{job.error}. " if job.error else ""
        raise CommandError(f"Job {job.public_id} {job.state}: {reason}{_describe(job)}")
    return job


def _describe(job: Job) -> str:
    with translation.override("en"):
        return str(describe_job(job))
