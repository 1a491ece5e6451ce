"""`webhooks_sending`: pause or resume sending to all endpoints, or show whether it is paused."""

from typing import Any

from django.core.management.base import CommandParser

from ...actions.access.actor import operator
from ...actions.sending_pause import pause_sending, resume_sending
from ...db.sending_pause import find_pause_start
from ..base import DatabaseCommand

ACTOR = operator("command", "webhooks_sending")


class Command(DatabaseCommand):
    """Prints the resulting state. It is safe to repeat."""

    help = "Pause or resume sending to all endpoints, or show whether it is paused."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the action."""
        parser.add_argument("action", choices=["pause", "resume", "status"], help="What to do.")

    def handle(self, *args: Any, action: str, **options: Any) -> None:
        """Run the action."""
        if action == "pause":
            pause_sending(ACTOR)
        elif action == "resume":
            resume_sending(ACTOR)
        if since := find_pause_start():
            self.stdout.write(f"Sending has been paused since {since.isoformat(timespec='seconds')}.")
        else:
            self.stdout.write("Sending is not paused.")
