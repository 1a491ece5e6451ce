"""`webhooks_retry_inbound`: make the waiting and failed events from providers due now."""

import time
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...core.text.readable import make_readable
from ...core.text.trimming import trim
from ...db.transactions import db_now
from ...inbound.actions import RETRYABLE_STATES, WAITING, Group, Selection, preview_retry, retry_events
from ...models import InboundEvent
from ..base import (
    PROGRESS_INTERVAL_SECONDS,
    TIME_OPTION_HELP,
    DatabaseCommand,
    format_confirmation,
    parse_time_option,
)

ACTOR = operator("command", "webhooks_retry_inbound")
DEFAULT_STATES = (WAITING, InboundEvent.State.FAILED.value)


class Command(DatabaseCommand):
    """Prints the counts to stdout and the progress to stderr. Without --yes, it only counts."""

    help = "Let the workers process the waiting and failed events from providers now."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the selection and confirmation options."""
        parser.add_argument(
            "--provider", type=trim, action="append", help="The provider's name in the URL, such as stripe."
        )
        parser.add_argument(
            "--type",
            action="append",
            dest="types",
            metavar="TYPE",
            type=trim,
            help="An event type, or a prefix such as invoice.*. Repeat the option for more types.",
        )
        parser.add_argument("--since", help=f"The earliest time of receipt: {TIME_OPTION_HELP}.")
        parser.add_argument("--until", help="The end of the period (exclusive).")
        parser.add_argument("--tenant", action="append", help="Retry only the events of this tenant ID.")
        parser.add_argument(
            "--state",
            action="append",
            dest="states",
            choices=RETRYABLE_STATES,
            help="The state of the events. Repeat the option for more states. Default: waiting and failed.",
        )
        parser.add_argument("--yes", action="store_true", help="Retry the events. The default is a dry run.")

    def handle(self, *args: Any, yes: bool, **options: Any) -> None:
        """Count the events, and then make them due. The workers call their handlers."""
        selection = _read_selection(options)
        groups = preview_retry(ACTOR, selection)
        self.stdout.write(f"Selected events: {sum(group.count for group in groups)}")
        for group in groups:
            name = make_readable(f"{group.provider} {group.type or '(no type)'}")
            self.stdout.write(f"  {name}, {group.state}: {group.count}")
        if yes:
            self._retry(selection, groups)
        elif groups:
            command = format_confirmation(
                "webhooks_retry_inbound",
                options,
                provider=selection.provider,
                type=selection.types,
                tenant=selection.tenant_id,
                since=selection.since,
                until=selection.until or db_now(),
                state=options["states"],
            )
            self.stdout.write(f"To retry these events, run:\n  {command}")

    def _retry(self, selection: Selection, groups: list[Group]) -> None:
        total = sum(group.count for group in groups)
        next_report_at = 0.0

        def report(count: int) -> None:
            nonlocal next_report_at
            if count >= total or time.monotonic() >= next_report_at:
                self.stderr.write(f"Queued {count} of {total}", style_func=str)
                next_report_at = time.monotonic() + PROGRESS_INTERVAL_SECONDS

        queued_count = retry_events(ACTOR, selection, groups, report)
        self.stdout.write(f"Queued for the workers: {queued_count}")
        if queued_count < total:
            self.stdout.write(f"Left out, because they became due or were in use: {total - queued_count}")


def _read_selection(options: dict[str, Any]) -> Selection:
    since = parse_time_option("since", options["since"])
    until = parse_time_option("until", options["until"])
    if since and until and until <= since:
        raise CommandError("--until must be later than --since.")
    states = _read_values("state", options["states"]) or DEFAULT_STATES
    if not set(states) <= set(RETRYABLE_STATES):
        raise CommandError(f"--state must be one of {', '.join(RETRYABLE_STATES)}.")
    types = _read_values("type", options["types"])
    if any("*" in name[:-1] for name in types):
        raise CommandError("--type can have * only at its end, as in invoice.*.")
    return Selection(
        states=states,
        provider=_read_single_value("provider", options["provider"]),
        types=types,
        tenant_id=_read_single_value("tenant", options["tenant"]),
        since=since,
        until=until,
    )


def _read_values(name: str, option: object) -> list[str]:
    """Reject an empty value, as from an unset shell variable, which must not select all events."""
    if option is None:
        return []
    # `call_command()` passes a keyword argument unchanged, so it can be a single value.
    values = [str(value) for value in (option if isinstance(option, list | tuple) else [option])]
    if not all(value and value.isprintable() for value in values):
        raise CommandError(f"--{name} must not be empty or contain unprintable characters.")
    return values


def _read_single_value(name: str, option: object) -> str | None:
    values = _read_values(name, option)
    if len(values) > 1:
        raise CommandError(f"--{name} takes one value. Run the command once for each {name}.")
    return values[0] if values else None
