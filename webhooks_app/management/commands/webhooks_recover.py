"""`webhooks_recover`: queue the events that one endpoint or all endpoints have missed."""

from datetime import datetime
from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.jobs.recover import recover, replay_from_earliest
from ...actions.jobs.recover_all import preview_recovery, read_recovery, start_recovery
from ...core.text.trimming import trim
from ...models import Job
from ..base import (
    TIME_OPTION_HELP,
    DatabaseCommand,
    format_confirmation,
    name_options,
    parse_time_option,
    run_job,
)

ACTOR = operator("command", "webhooks_recover")


class Command(DatabaseCommand):
    """Prints the number of queued deliveries to stdout, or the job ID with --background.

    With --all, it prints its counts first, and acts only with --yes.
    """

    help = "Queue an endpoint's failed deliveries and the matching events that were never sent to it."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the webhook ID and the time range options."""
        target_options = parser.add_mutually_exclusive_group(required=True)
        target_options.add_argument("webhook", nargs="?", type=trim, help="The endpoint ID (whk_…).")
        target_options.add_argument(
            "--all", action="store_true", help="Recover all endpoints instead of one."
        )
        start_options = parser.add_mutually_exclusive_group(required=True)
        start_options.add_argument("--since", help=f"The earliest time of emission: {TIME_OPTION_HELP}.")
        start_options.add_argument(
            "--earliest",
            action="store_true",
            help="Start from the oldest stored event, instead of from a time given with --since.",
        )
        parser.add_argument("--until", help="The end of the time range (exclusive).")
        parser.add_argument(
            "--background", action="store_true", help="Print the job ID and let the workers run the job."
        )
        parser.add_argument(
            "--enable",
            action="store_true",
            help="With --all, also enable the endpoints that were disabled as failing in the time range.",
        )
        parser.add_argument(
            "--yes", action="store_true", help="With --all, queue the events. The default is a dry run."
        )

    def handle(self, *args: Any, background: bool, **options: Any) -> None:
        """Create the job, and run it unless --background is set."""
        since, until = (parse_time_option(name, options[name]) for name in ("since", "until"))
        if options["all"]:
            if since is None or until is not None:
                raise CommandError("--all requires --since, and does not take --until or --earliest.")
            self._recover_all(since, options, yes=options["yes"], background=background)
            return
        if options["enable"] or options["yes"]:
            raise CommandError("--enable and --yes require --all.")
        job = self._create_job(options["webhook"], since, until)
        self.stdout.write(job.public_id if background else str(run_job(job, progress=self.stderr).done))

    def _create_job(self, public_id: str, since: datetime | None, until: datetime | None) -> Job:
        endpoint = get_endpoint(ACTOR, public_id)
        if since is not None:
            return recover(ACTOR, endpoint, since=since, until=until)
        if until is not None:
            raise CommandError("--until requires --since.")
        return replay_from_earliest(ACTOR, endpoint)

    def _recover_all(self, since: datetime, options: dict[str, Any], *, yes: bool, background: bool) -> None:
        selection = {"since": since, "enable": options["enable"]}
        with name_options():
            counts = preview_recovery(ACTOR, **selection)
        # With --background, the job ID is the only output on stdout.
        write = partial(self.stderr.write, style_func=str) if yes and background else self.stdout.write
        write(f"Deliveries to queue since {since.isoformat()}: {counts.deliveries}")
        write(f"Endpoints with events to recover: {counts.endpoints}")
        write(f"Endpoints to enable: {counts.enabled}")
        write(f"Endpoints that were disabled as failing and stay disabled: {counts.still_disabled}")
        if not yes:
            command = format_confirmation(
                "webhooks_recover", options, all=True, **selection, background=background
            )
            write(f"To queue the events, run:\n  {command}")
            return
        job = start_recovery(ACTOR, **selection, total=counts.deliveries)
        if background:
            self.stdout.write(job.public_id)
            return
        result = read_recovery(run_job(job, progress=self.stderr))
        write(f"Deliveries queued: {result.deliveries}")
        write(f"Endpoints enabled: {result.enabled}")
