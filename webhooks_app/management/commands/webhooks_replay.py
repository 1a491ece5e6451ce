"""`webhooks_replay`: send past events to an endpoint again."""

from typing import Any

from django.core.management.base import CommandParser

from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.deliveries.replay import replay
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
from ..base import TIME_OPTION_HELP, DatabaseCommand, parse_time_option

ACTOR = operator("command", "webhooks_replay")


class Command(DatabaseCommand):
    """Prints the number of queued deliveries and the IDs of skipped events."""

    help = "Replay events to an endpoint, selected by ID or by time range."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the webhook ID and the event selection options."""
        parser.add_argument("webhook", type=trim, help="The endpoint ID (whk_…).")
        parser.add_argument(
            "--event",
            type=trim,
            action="append",
            dest="events",
            metavar="ID",
            help="An event ID. Can be repeated.",
        )
        parser.add_argument("--since", help=f"The start of the time range: {TIME_OPTION_HELP}.")
        parser.add_argument("--until", help="The end of the time range (exclusive).")
        parser.add_argument(
            "--status",
            type=trim,
            help="Filter by delivery status: dead (finished without success or canceled), failed (still "
            "being retried) or succeeded. Default: all.",
        )
        parser.add_argument(
            "--to", type=trim, metavar="WEBHOOK", help="Send the events to this endpoint instead."
        )
        parser.add_argument(
            "--webhook-id",
            type=trim,
            help="Whether replayed events keep their ID in the webhook-id header (same), or are sent "
            "as copies with a new ID (new). The default depends on the webhook's policy.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Queue the selected events."""
        selection = {"event_ids": options["events"], "status": options["status"]}
        selection |= {name: parse_time_option(name, options[name]) for name in ("since", "until")}
        endpoint = get_endpoint(ACTOR, options["webhook"])
        target_endpoint = None if options["to"] is None else get_endpoint(ACTOR, options["to"])
        result = replay(ACTOR, endpoint, to=target_endpoint, webhook_id=options["webhook_id"], **selection)
        self.stdout.write(f"queued: {result.queued}")
        for each in result.skipped:
            self.stdout.write(f"left out: {escape_unprintable(each.event_id)} ({each.reason})")
