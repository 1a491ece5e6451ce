"""`webhooks_prune`: delete data that is past its retention period."""

import time
from collections.abc import Callable, Mapping
from typing import Any

from django.core.management.base import CommandError, CommandParser

from ...actions.retention.prune import prune
from ...pipeline.master_keys import WRONG_KEYS_FIX, WRONG_KEYS_MESSAGE, has_wrong_master_keys
from ..base import DatabaseCommand

EXIT_UNFINISHED = 3


class Command(DatabaseCommand):
    """Exits with status 0 when pruning is complete, or 3 if it reached the time limit first."""

    help = "Delete events, deliveries, attempts and deleted endpoints that are past their retention period."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the batch size and time limit options."""
        parser.add_argument("--batch", type=int, default=1000, help="Rows per transaction. Default: 1000.")
        parser.add_argument(
            "--max-seconds", type=float, help="Stop after this many seconds. The next run resumes from there."
        )

    def handle(self, *args: Any, batch: int, max_seconds: float | None, **options: Any) -> None:
        """Prune expired data, reporting progress every few seconds."""
        if not 1 <= batch <= 100_000:
            raise CommandError("--batch must be from 1 to 100000")
        if has_wrong_master_keys():
            raise CommandError(f"{WRONG_KEYS_MESSAGE}. {WRONG_KEYS_FIX}")
        result = prune(
            batch=batch, max_seconds=max_seconds, on_progress=_make_progress_callback(self.stderr.write)
        )
        counts = {name: getattr(result, name) for name in result.__slots__ if name != "finished"}
        self.stdout.write(_format_counts(counts))
        if not result.finished:
            raise CommandError(
                "The time limit was reached. Run the command again to continue.", returncode=EXIT_UNFINISHED
            )


def _format_counts(counts: Mapping[str, int]) -> str:
    return "deleted: " + ", ".join(f"{count} {name}" for name, count in counts.items())


def _make_progress_callback(
    write: Callable[[str], Any], interval_seconds: float = 5.0
) -> Callable[[Mapping[str, int]], None]:
    """Return a callback that writes progress at most once per `interval_seconds`."""
    last_written_at = time.monotonic()

    def report_progress(counts: Mapping[str, int]) -> None:
        nonlocal last_written_at
        if time.monotonic() - last_written_at >= interval_seconds:
            last_written_at = time.monotonic()
            write(_format_counts(counts))

    return report_progress
