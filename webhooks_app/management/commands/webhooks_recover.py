"""`webhooks_recover`: queue the events that an endpoint has missed."""

from datetime import datetime
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.access.actor import operator
from ...actions.access.visible import get_endpoint
from ...actions.jobs.recover import recover, replay_from_earliest
from ...core.text.trimming import trim
from ...models import Job
from ..base import TIME_OPTION_HELP, DatabaseCommand, parse_time_option, run_job

ACTOR = operator("command", "webhooks_recover")


class Command(DatabaseCommand):
    """Prints the number of queued deliveries to stdout, or the job ID with --background."""

    help = "Queue an endpoint's failed deliveries and the matching events that were never sent to it."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the webhook ID and the time range options."""
        parser.add_argument("webhook", type=trim, help="The endpoint ID (whk_…).")
        start_options = parser.add_mutually_exclusive_group(required=True)
        start_options.add_argument("--since", help=f"The start of the time range: {TIME_OPTION_HELP}.")
        start_options.add_argument(
            "--earliest",
            action="store_true",
            help="Start from the oldest stored event, instead of from a time given with --since.",
        )
        parser.add_argument("--until", help="The end of the time range (exclusive).")
        parser.add_argument(
            "--background", action="store_true", help="Print the job ID and let the workers run the job."
        )

    def handle(self, *args: Any, background: bool, **options: Any) -> None:
        """Create the job, and run it unless --background is set."""
        since, until = (parse_time_option(name, options[name]) for name in ("since", "until"))
        job = self._create_job(options["webhook"], since, until)
        self.stdout.write(job.public_id if background else str(run_job(job).done))

    def _create_job(self, public_id: str, since: datetime | None, until: datetime | None) -> Job:
        endpoint = get_endpoint(ACTOR, public_id)
        if since is not None:
            return recover(ACTOR, endpoint, since=since, until=until)
        if until is not None:
            raise CommandError("--until requires --since.")
        return replay_from_earliest(ACTOR, endpoint)
