"""`webhooks_erase`: remove the payloads of the events that match some filters."""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...actions.retention.erase import count_erasable, erase
from ...actions.retention.erase_criteria import parse_owners
from ..base import DatabaseCommand, name_options, run_job

ACTOR = operator("command", "webhooks_erase")
OPTION_BY_FILTER = {
    "tenant_id": "tenant",
    "identity_id": "identity",
    "subject": "subject",
    "channel": "channel",
    "owners": "owner",
    "event_ids": "event",
}


class Command(DatabaseCommand):
    """Prints the number of payloads removed. Without --yes, it only counts them."""

    help = "Permanently remove the payloads of the events that match all specified filters."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the filter and confirmation options."""
        parser.add_argument("--tenant", help="Match events with this tenant ID.")
        parser.add_argument(
            "--owner",
            action="append",
            metavar="KIND/ID",
            help="Match events with this owner, such as order/42. Repeat it to match any of several.",
        )
        parser.add_argument(
            "--event", action="append", metavar="ID", help="Match the event with this ID. Can be repeated."
        )
        parser.add_argument("--identity", help="Match events with this identity ID.")
        parser.add_argument("--subject", help="Match events with this subject.")
        parser.add_argument("--channel", help="Match events that have this channel.")
        parser.add_argument(
            "--yes", action="store_true", help="Erase the payloads. The default is a dry run."
        )

    def handle(self, *args: Any, yes: bool, **options: Any) -> None:
        """Count the matching events, or erase them and wait for the job to finish."""
        filters = {field: options[option] for field, option in OPTION_BY_FILTER.items()}
        if all(value is None for value in filters.values()):
            raise CommandError(
                "Specify at least one of --tenant, --owner, --event, --identity, --subject and --channel."
            )
        with name_options(**OPTION_BY_FILTER):
            if filters["owners"] is not None:
                filters["owners"] = parse_owners(filters["owners"])
            if not yes:
                count = count_erasable(ACTOR, **filters)
                self.stdout.write(f"{count} events have payloads; run again with --yes to erase the payloads")
                return
            job = erase(ACTOR, **filters)
        self.stdout.write(f"{run_job(job).done} payloads removed")
