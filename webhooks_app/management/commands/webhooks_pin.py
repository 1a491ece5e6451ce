"""`webhooks_pin`: keep one endpoint or all subscribers on a version of an event type."""

from typing import Any, Final

from django.core.management.base import CommandError, CommandParser

from ... import conf
from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.endpoints.pins import check_request, pin_endpoint, pin_subscribers, upgrade_endpoints
from ...core.text.trimming import trim
from ...core.text.untrusted import escape_unprintable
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
        parser.add_argument(
            "--type", required=True, action="append", type=trim, help="An event type. It can be repeated."
        )
        parser.add_argument(
            "--to", required=True, action="append", type=int, metavar="VERSION", help="The type's version."
        )
        parser.add_argument("--only", action="store_true", help="Do not pin the other types and the API too.")
        parser.add_argument(
            "--upgrade",
            action="store_true",
            help="With --all, move the pins of earlier versions to this one.",
        )
        parser.add_argument("--yes", action="store_true", help="Store the pins. The default is a dry run.")

    def handle(
        self, *args: Any, webhook: str | None, only: bool, upgrade: bool, yes: bool, **options: Any
    ) -> None:
        """Pin the endpoints, or print the command that does."""
        event_types = _list_values(options["type"])
        version, *other_versions = _list_values(options["to"])
        if other_versions:
            raise CommandError("--to applies to every --type. Run the command once for each version.")
        if upgrade and webhook is not None:
            raise CommandError("--upgrade requires --all. To upgrade one endpoint, use --only instead.")
        with name_options(event_type="type", version="to"):
            for event_type in event_types:
                check_request(ACTOR, event_type, version)
            for event_type in event_types:
                if upgrade:
                    self._upgrade(event_type, version, yes=yes)
                else:
                    self._pin(webhook, event_type, version, only=only, yes=yes)
        if not (only or upgrade):
            self.stdout.write(
                "A pinned endpoint also stays on its versions of all other types, and of the API. "
                "With --only, those are left as they are."
            )
        if conf.current().PAYLOAD_CONVERTER is None:
            self.stdout.write("Deploy PAYLOAD_CONVERTER with the next version. A pin does not convert data.")
        if not yes:
            selection = {"all": options["all"], "type": event_types, "to": version}
            command = format_confirmation("webhooks_pin", options, **selection, only=only, upgrade=upgrade)
            self.stdout.write(f"To store the pins, run:\n  {command} {webhook or ''}".rstrip())

    def _pin(self, webhook: str | None, event_type: str, version: int, *, only: bool, yes: bool) -> None:
        heading = f"{'Pinned' if yes else 'To be pinned'} to version {version} of {event_type}"
        if webhook is None:
            result = pin_subscribers(ACTOR, event_type, version, only=only, dry_run=not yes)
            self._write_endpoints(heading, result.pinned)
            self.stdout.write(f"Already on that version: {len(result.unchanged)}")
            self._write_endpoints("Left with another pin, or cannot be pinned", result.skipped)
        else:
            pin_endpoint(ACTOR, get_endpoint(ACTOR, webhook), event_type, version, only=only, dry_run=not yes)
            self.stdout.write(f"{heading}: {webhook}")

    def _upgrade(self, event_type: str, version: int, *, yes: bool) -> None:
        warnings_by_id = upgrade_endpoints(ACTOR, event_type, version, dry_run=not yes)
        heading = f"{'Upgraded' if yes else 'To be upgraded'} to version {version} of {event_type}"
        self._write_endpoints(heading, list(warnings_by_id))
        for public_id, warnings in warnings_by_id.items():
            for warning in warnings:
                self.stdout.write(f"Warning for {public_id}: {escape_unprintable(warning)}")

    def _write_endpoints(self, heading: str, public_ids: list[str]) -> None:
        self.stdout.write(f"{heading}: {len(public_ids)}")
        for public_id in public_ids[:MAX_LISTED_ENDPOINTS]:
            self.stdout.write(f"  {public_id}")
        if len(public_ids) > MAX_LISTED_ENDPOINTS:
            self.stdout.write(f"  and {len(public_ids) - MAX_LISTED_ENDPOINTS} more")


def _list_values(value: Any) -> list[Any]:
    """Return the distinct values of a repeatable option. `call_command()` can pass a single one."""
    return list(dict.fromkeys(value if isinstance(value, list | tuple) else [value]))
