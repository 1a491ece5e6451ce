"""`webhooks_run`: run the delivery pipeline in one process, without Celery or a Celery broker."""

import logging
import signal
import threading
from collections.abc import Callable
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import connections

from ...conf import current
from ...models import Endpoint
from ...notifications.thread import send_notifications
from ...worker import standalone
from ..base import DatabaseCommand

logger = logging.getLogger("webhooks_app.pipeline")

ALERT_INTERVAL_SECONDS = 60.0
# The first check for alerts is delayed until the worker has run its first periodic sweep. An earlier check
# would report that no worker is running.
FIRST_ALERT_DELAY_SECONDS = 10.0
# How long shutdown waits for each periodic task.
PERIODIC_GRACE_SECONDS = 5.0


class Command(DatabaseCommand):
    """Runs fan-out, delivery, the periodic sweep, jobs, pruning and alerts until SIGTERM or Ctrl-C."""

    help = (
        "Deliver webhooks in this process, without Celery or a Celery broker. You can run several processes."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the polling interval option."""
        parser.add_argument(
            "--interval",
            type=float,
            default=0.2,
            help="Seconds between polls of the outbox. Default: 0.2.",
        )

    def handle(self, *args: Any, interval: float, **options: Any) -> None:
        """Run until a signal arrives, then wait for in-flight requests to be recorded."""
        if not 0.01 <= interval <= 60:
            raise CommandError("--interval must be between 0.01 and 60 seconds")
        # Report missing migrations now, instead of logging an error on every poll.
        Endpoint.objects.using(current().DATABASE).select_related("state").first()
        stop = threading.Event()
        for signal_number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(signal_number, lambda *_: stop.set())
        periodic_threads = [
            _start_periodic_task(
                stop,
                lambda: send_notifications(stop.is_set),
                initial_delay=min(FIRST_ALERT_DELAY_SECONDS, ALERT_INTERVAL_SECONDS),
                interval=ALERT_INTERVAL_SECONDS,
            ),
        ]
        self.stderr.write("Delivering webhooks; stop with Ctrl-C or SIGTERM.")
        has_finished = standalone.run(stop, interval=interval)
        for thread in periodic_threads:
            thread.join(PERIODIC_GRACE_SECONDS)
        if not has_finished:
            raise CommandError(
                "Some work did not finish before the shutdown deadline. See the log for details."
            )


def _start_periodic_task(
    stop: threading.Event, work: Callable[[], object], *, initial_delay: float, interval: float
) -> threading.Thread:
    thread = threading.Thread(
        target=_run_periodically,
        args=(stop, work, initial_delay, interval),
        name="webhooks-beat",
        daemon=True,
    )
    thread.start()
    return thread


def _run_periodically(
    stop: threading.Event, work: Callable[[], object], delay: float, interval: float
) -> None:
    while not stop.wait(delay):
        delay = interval
        try:
            work()
        except Exception:  # A failure must not stop the thread. The task runs again at the next interval.
            logger.exception("A periodic task failed.")
        finally:
            connections.close_all()
