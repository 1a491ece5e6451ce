"""`webhooks_withdraw`: stop sending the events of some types and a period."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...actions.jobs.withdraw import (
    Selection,
    Withdrawal,
    preview_withdrawal,
    read_withdrawal,
    start_withdrawal,
)
from ...actions.retention.erase_outbox import read_latest_database_time
from ...core.text.readable import make_readable
from ...core.text.trimming import trim
from ..base import (
    TIME_OPTION_HELP,
    DatabaseCommand,
    format_confirmation,
    name_options,
    parse_time_option,
    run_job,
)

ACTOR = operator("command", "webhooks_withdraw")


class Command(DatabaseCommand):
    """Prints the counts to stdout and the progress to stderr. Without --yes, it only counts."""

    help = "Permanently stop sending the events of some types and a period to all endpoints."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the selection and confirmation options."""
        parser.add_argument(
            "--type",
            action="append",
            dest="types",
            metavar="TYPE",
            type=trim,
            required=True,
            help="An event type, or a prefix such as order.*. Repeat the option for more types.",
        )
        parser.add_argument(
            "--since", required=True, help=f"The earliest time of emission: {TIME_OPTION_HELP}."
        )
        parser.add_argument("--until", help="The end of the period (exclusive).")
        parser.add_argument("--as-of", help="Leave out the events emitted since this time of a dry run.")
        parser.add_argument("--tenant", action="append", help="Withdraw only the events of this tenant ID.")
        parser.add_argument(
            "--yes", action="store_true", help="Withdraw the events. The default is a dry run."
        )

    def handle(self, *args: Any, yes: bool, **options: Any) -> None:
        """Count the events, and then withdraw them and wait for the job to finish."""
        selection = _read_selection(options)
        if not yes and selection.as_of is None:
            selection = replace(selection, as_of=read_latest_database_time())
        end = f" until {selection.until.isoformat()}" if selection.until else ""
        with name_options(types="type"):
            counts = preview_withdrawal(ACTOR, selection)
            self.stdout.write(f"Selected events since {selection.since.isoformat()}{end}: {counts.events}")
            if counts.unmatched_types:
                self.stdout.write(f"Types that match no events: {', '.join(counts.unmatched_types)}")
            if counts.broadcasts:
                self.stdout.write(f"Unfinished broadcasts to cancel: {counts.broadcasts}")
            if counts.unreachable:
                self.stderr.write(f"Unreachable outbox databases: {', '.join(counts.unreachable)}")
            if not yes:
                self._write_delivered(counts)
                scope = {"type": selection.types, "tenant": selection.tenant_id}
                times = {"since": selection.since, "until": selection.until, "as_of": selection.as_of}
                command = format_confirmation("webhooks_withdraw", options, **scope, **times)
                self.stdout.write(f"To withdraw these events, run:\n  {command}")
                return
            job = start_withdrawal(ACTOR, selection)
        run_job(job, progress=self.stderr)
        self.stdout.write(f"Withdrawn: {job.done}")
        if job.skipped:
            self.stdout.write(f"Withdrawn, canceled or removed earlier: {job.skipped}")
        self._write_delivered(read_withdrawal(job))

    def _write_delivered(self, counts: Withdrawal) -> None:
        self.stdout.write(f"Already delivered: {counts.delivered}")
        self._write_tenants(counts.delivered_by_tenant)
        if counts.unconfirmed_by_tenant:
            self.stdout.write("Sent without a confirmation, and possibly received:")
            self._write_tenants(counts.unconfirmed_by_tenant)

    def _write_tenants(self, counts: Mapping[str | None, int]) -> None:
        for tenant_id, count in counts.items():
            name = "partners and the platform" if tenant_id is None else f"tenant {make_readable(tenant_id)}"
            self.stdout.write(f"  to {name}: {count}")


def _read_selection(options: dict[str, Any]) -> Selection:
    # `call_command()` passes a keyword argument unchanged, so it can be a single value.
    types, tenants = (
        value if isinstance(value, list | tuple) else [value]
        for value in (options["types"], options["tenant"])
    )
    if len(tenants) != 1:
        raise CommandError("--tenant takes one ID. Run the command once for each tenant.")
    since = parse_time_option("since", options["since"])
    if since is None:
        raise CommandError("--since is required.")
    until = parse_time_option("until", options["until"])
    as_of = parse_time_option("as-of", options["as_of"])
    return Selection(types, since, until, tenants[0], as_of)
