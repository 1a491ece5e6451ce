"""`webhooks_advance_sequences`: skip the sequence numbers that were used after a restored backup was made."""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from ... import conf
from ...actions.access import audit
from ...actions.access.actor import operator
from ...pipeline.emitting.sequences import advance_counters
from ..base import DatabaseCommand

ACTOR = operator("command", "webhooks_advance_sequences")
DEFAULT_MARGIN = 1_000_000
# Receivers that parse JSON numbers as doubles lose precision above 2**53.
MAX_MARGIN = 10**12


class Command(DatabaseCommand):
    """Never lowers a counter, so it is safe to repeat."""

    help = "Make all sequence numbers skip ahead after a restore, including those of new owners."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the margin."""
        parser.add_argument(
            "--by",
            type=int,
            default=DEFAULT_MARGIN,
            metavar="N",
            help="More than any owner's number has grown since the backup. Default: %(default)s.",
        )

    def handle(self, *args: Any, by: int, **options: Any) -> None:
        """Advance the counters of each outbox database."""
        if not 1 <= by <= MAX_MARGIN:
            raise CommandError(f"--by must be from 1 to {MAX_MARGIN:,}.")
        for alias in conf.current().OUTBOX_DATABASES:
            count = advance_counters(alias, by)
            details = {"outbox": alias, "by": by, "counters": count}
            audit.record(ACTOR, "sequences.advanced", details=details)
            self.stdout.write(f"Counters advanced by {by} in {alias}: {count}")
