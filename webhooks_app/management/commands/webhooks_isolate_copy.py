"""`webhooks_isolate_copy`: keep a copy of the database from contacting production's customers."""

from shlex import quote
from typing import Any

from django.core.management.base import CommandParser

from ...actions.access.actor import operator
from ...actions.isolate import get_database_name, isolate_copy, preview_isolation
from ..base import DatabaseCommand

ACTOR = operator("command", "webhooks_isolate_copy")


class Command(DatabaseCommand):
    """Prints what it removed. Without --confirm, it only counts."""

    help = "Delete all endpoints and topic subscriptions from a copy of the database, and stop owner emails."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the confirmation option."""
        parser.add_argument(
            "--confirm", metavar="NAME", help="The name of the copy's database. The default is a dry run."
        )

    def handle(self, *args: Any, confirm: str | None, **options: Any) -> None:
        """Count the objects, or remove them."""
        counts = preview_isolation(ACTOR) if confirm is None else isolate_copy(ACTOR, database_name=confirm)
        self.stdout.write(f"Endpoints: {counts.endpoints}")
        self.stdout.write(f"Topic subscriptions: {counts.topic_subscriptions}")
        self.stdout.write(f"Unsent emails: {counts.emails}")
        self.stdout.write(f"Unhandled inbound events: {counts.inbound_events}")
        if confirm is None:
            name = quote(get_database_name())
            self.stdout.write(f"If {name} is a copy, run again with --confirm {name} to discard them.")
        else:
            self.stdout.write("They are discarded, and this database no longer sends owner emails.")
