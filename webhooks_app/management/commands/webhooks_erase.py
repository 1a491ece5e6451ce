"""`webhooks_erase`: remove the payloads of the events that match some filters."""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...actions.retention.erase import check_request, check_tenant, start_erasure
from ...actions.retention.erase_count import count_matches, describe_count, try_to_count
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
    """Prints the scope and the number of payloads removed. Without --yes, it only counts them."""

    help = "Permanently remove the payloads of the events that match all specified filters."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the filter and confirmation options."""
        parser.add_argument("--tenant", help="Match events with this tenant ID.")
        parser.add_argument(
            "--all-tenants", action="store_true", help="Match the events of all tenants instead."
        )
        parser.add_argument(
            "--owner",
            action="append",
            metavar="KIND/ID",
            help="Match events with this owner, such as order/42 or shop.order/42. Can be repeated.",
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

    def handle(self, *args: Any, yes: bool, all_tenants: bool, **options: Any) -> None:
        """Count the matching events, or erase them and wait for the job to finish."""
        filters = {field: options[option] for field, option in OPTION_BY_FILTER.items()}
        if all(value is None for value in filters.values()):
            raise CommandError(
                "Specify at least one of --tenant, --owner, --event, --identity, --subject and --channel."
            )
        with name_options(**OPTION_BY_FILTER, all_tenants="all-tenants"):
            if filters["owners"] is not None:
                filters["owners"] = parse_owners(filters["owners"])
            criteria = check_request(ACTOR, filters)
            if yes:
                check_tenant(criteria, all_tenants=all_tenants)
        count = try_to_count(criteria) if yes else count_matches(criteria)
        self.stdout.write(describe_count(criteria, count))
        if yes:
            self.stdout.write(f"{run_job(start_erasure(ACTOR, criteria, count)).done} payloads removed")
        elif count:
            scope = "" if all_tenants or "tenant_id" in criteria else ", and --tenant or --all-tenants,"
            self.stdout.write(
                f"{count.payloads} events have payloads; run again with --yes{scope} to erase the payloads"
            )
