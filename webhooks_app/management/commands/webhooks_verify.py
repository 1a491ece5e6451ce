"""`webhooks_verify`: check exported evidence, without a database or a network."""

from json import loads
from pathlib import Path
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from ...core.evidence import faults_in
from ...core.untrusted import printable


class Command(BaseCommand):
    """Fails when anything in the file was changed or taken out."""

    help = "Check the evidence of an event, as GET /v1/events/{id}/evidence returns it."
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: CommandParser) -> None:
        """Take the file."""
        parser.add_argument("file", type=Path)

    def handle(self, *args: Any, file: Path, **options: Any) -> None:
        """Check it."""
        try:
            document = loads(file.read_bytes())
            faults = list(faults_in(document))
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise CommandError(f"{file} is no evidence: {type(error).__name__}") from None
        if faults:
            raise CommandError("\n".join(printable(fault) for fault in faults))
        if not document["hops"]:
            raise CommandError(f"{file} holds no entries: nothing is proven.")
        self.stdout.write(f"{len(document['hops'])} entries follow from each other, unchanged.")
