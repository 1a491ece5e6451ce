"""`webhooks_pin`: keep one endpoint or all subscribers on a version of an event type."""

from typing import Any, Final

from django.core.management.base import CommandParser

from ... import conf
from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.endpoints.pins import pin_endpoint, pin_subscribers
from ...core.text.trimming import trim
from ..base import DatabaseCommand, format_confirmation, name_options

ACTOR = operator("command", "webhooks_pin")
MAX_LISTED_ENDPOINTS: Final = 20


class Command(DatabaseCommand):
    """Prints what it would pin, and acts only with --yes."""

    help = "Pin an endpoint, or all current subscribers, to a version of an event type."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the webhook ID, the type and the version."""
        target_options = parser.add_mutually_exclusive_group(required=True)
        target_options.add_argument("webhook", nargs="?", type=trim, help="The endpoint ID (whk_…).")
        target_options.add_argument("--all", action="store_true", help="Pin all subscribers of the type.")
        parser.add_argument("--type", required=True, type=trim, help="The event type, such as order.paid.")
        parser.add_argument("--to", required=True, type=int, metavar="VERSION", help="The type's version.")
        parser.add_argument("--yes", action="store_true", help="Store the pins. The default is a dry run.")

    def handle(self, *args: Any, webhook: str | None, to: int, yes: bool, **options: Any) -> None:
        """Pin the endpoints, or print the command that does."""
        event_type = options["type"]
        heading = f"{'Pinned' if yes else 'To be pinned'} to version {to} of {event_type}"
        with name_options(event_type="type", version="to"):
            if webhook is None:
                result = pin_subscribers(ACTOR, event_type, to, dry_run=not yes)
                self._write_endpoints(heading, result.pinned)
                self.stdout.write(f"Already on that version: {len(result.unchanged)}")
                self._write_endpoints("Left with another pin, or cannot be pinned", result.skipped)
            else:
                pin_endpoint(ACTOR, get_endpoint(ACTOR, webhook), event_type, to, dry_run=not yes)
                self.stdout.write(f"{heading}: {webhook}")
        self.stdout.write("A pinned endpoint also stays on its versions of all other types, and of the API.")
        if conf.current().PAYLOAD_CONVERTER is None:
            self.stdout.write("Deploy PAYLOAD_CONVERTER with the next version. A pin does not convert data.")
        if not yes:
            command = format_confirmation("webhooks_pin", options, all=options["all"], type=event_type, to=to)
            self.stdout.write(f"To store the pins, run:\n  {command} {webhook or ''}".rstrip())

    def _write_endpoints(self, heading: str, public_ids: list[str]) -> None:
        self.stdout.write(f"{heading}: {len(public_ids)}")
        for public_id in public_ids[:MAX_LISTED_ENDPOINTS]:
            self.stdout.write(f"  {public_id}")
        if len(public_ids) > MAX_LISTED_ENDPOINTS:
            self.stdout.write(f"  and {len(public_ids) - MAX_LISTED_ENDPOINTS} more")
