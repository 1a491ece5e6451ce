"""`webhooks_recover_outbox`: send the events that only an outbox has after a restore of the deliveries."""

from typing import Any

from django.core.management.base import CommandParser

from ... import conf
from ...actions.access.actor import operator
from ...actions.restore import recover_outbox
from ..base import DatabaseCommand, format_confirmation

ACTOR = operator("command", "webhooks_recover_outbox")


class Command(DatabaseCommand):
    """Prints the counts of each separate outbox. Without --yes, it only counts."""

    help = "Send the events that a separate outbox still has after the delivery database was restored."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the confirmation option."""
        parser.add_argument("--yes", action="store_true", help="Queue the events. The default is a dry run.")

    def handle(self, *args: Any, yes: bool, **options: Any) -> None:
        """Count the events, or leave them to the workers."""
        settings = conf.current()
        aliases = [alias for alias in settings.OUTBOX_DATABASES if alias != settings.DATABASE]
        if not aliases:
            self.stdout.write("There is no separate outbox, so there is nothing to recover.")
            return
        for alias in aliases:
            lost = recover_outbox(ACTOR, alias, dry_run=not yes)
            self.stdout.write(f"Events {'queued' if yes else 'to send'} from {alias}: {lost.events}")
            if lost.oldest is not None:
                self.stdout.write(f"  The oldest was emitted at {lost.oldest.isoformat(timespec='seconds')}.")
            if lost.cancelled:
                self.stdout.write(f"  Canceled or withdrawn, and not sent: {lost.cancelled}")
        if not yes:
            command = format_confirmation("webhooks_recover_outbox", options)
            self.stdout.write(f"To queue these events, run:\n  {command}")
