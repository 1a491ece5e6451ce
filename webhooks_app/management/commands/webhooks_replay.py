"""`webhooks_replay`: make events of the past due at an endpoint again."""

from typing import Any

from django.core.management.base import CommandParser

from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.deliveries.replay import replay
from ...core.trimming import trim
from ...core.untrusted import printable
from ..base import MOMENT, DatabaseCommand, moment

ACTOR = operator("command", "webhooks_replay")


class Command(DatabaseCommand):
    """Prints how many deliveries were queued, and which of the ids were left out."""

    help = "Replay events to a webhook, by their ids or by a window of time."

    def add_arguments(self, parser: CommandParser) -> None:
        """Take the webhook, and ids or a window."""
        parser.add_argument("webhook", type=trim, help="whk_…")
        parser.add_argument(
            "--event", type=trim, action="append", dest="events", metavar="ID", help="may be repeated"
        )
        parser.add_argument("--since", help=f"events from then on: {MOMENT}")
        parser.add_argument("--until", help="events before then")
        parser.add_argument("--status", type=trim, help="dead, failed or succeeded; default: all")
        parser.add_argument("--to", type=trim, metavar="WEBHOOK", help="another webhook that gets them")
        parser.add_argument("--webhook-id", type=trim, help="same or new; default: as the policy says")

    def handle(self, *args: Any, **options: Any) -> None:
        """Queue them."""
        asked = {"event_ids": options["events"], "status": options["status"]}
        asked |= {name: moment(name, options[name]) for name in ("since", "until")}
        endpoint = get_endpoint(ACTOR, options["webhook"])
        to = None if options["to"] is None else get_endpoint(ACTOR, options["to"])
        done = replay(ACTOR, endpoint, to=to, webhook_id=options["webhook_id"], **asked)
        self.stdout.write(f"queued: {done.queued}")
        for each in done.skipped:
            self.stdout.write(f"left out: {printable(each.event_id)} ({each.reason})")
