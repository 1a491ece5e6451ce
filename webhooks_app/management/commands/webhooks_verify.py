"""`webhooks_verify`: check an exported evidence file, without a database or a network.

Evidence is the record of an event's attempts. Each entry includes the hash of the previous entry, so that
changes can be detected. The file lists the entries under the key `hops`.
"""

from json import loads
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...core.proofs.evidence import find_evidence_errors
from ...core.text.untrusted import escape_unprintable
from ..base import AppCommand


class Command(AppCommand):
    """Fails if an entry in the file was modified or removed."""

    help = "Verify an event's evidence file, as exported by GET /v1/events/{id}/evidence."
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the evidence file's path."""
        parser.add_argument("file", type=Path)

    def handle(self, *args: Any, file: Path, **options: Any) -> None:
        """Verify the file's hash chain."""
        try:
            document = loads(file.read_bytes())
            errors = list(find_evidence_errors(document))
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise CommandError(f"{file} is not a valid evidence file: {type(error).__name__}") from None
        if errors:
            raise CommandError("\n".join(escape_unprintable(message) for message in errors))
        if not document["hops"]:
            raise CommandError(f"{file} contains no entries to verify.")
        self.stdout.write(f"{len(document['hops'])} entries verified. The hash chain is intact.")
