"""`webhooks_run`: the whole delivery path in one process, without Celery or a broker."""

import logging
import signal
import threading
from collections.abc import Callable
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import connections

from ...actions.retention.prune import prune
from ...conf import current
from ...models import Endpoint
from ...ops.alerts.sending import tell_people
from ...worker import standalone
from ..base import DatabaseCommand

logger = logging.getLogger("webhooks_app.pipeline")

PRUNE_EVERY = 3600.0
PRUNE_SECONDS = 60.0
ALERT_EVERY = 60.0
# Alerts wait for the worker's first periodic sweep. Otherwise they would report that no worker is running.
FIRST_ALERT_AFTER = 10.0
# How long shutdown waits for each periodic task. The next run continues an interrupted pruning.
PERIODIC_GRACE = 5.0


class Command(DatabaseCommand):
    """Fan out, deliver, tick, recover, prune and alert until SIGTERM or Ctrl-C."""

    help = "Deliver webhooks in this process, without Celery or a broker. Several may run at once."

    def add_arguments(self, parser: CommandParser) -> None:
        """Take the polling interval."""
        parser.add_argument(
            "--interval",
            type=float,
            default=0.2,
            help="seconds between two looks at the outbox (default 0.2)",
        )

    def handle(self, *args: Any, interval: float, **options: Any) -> None:
        """Run until told to stop; leave when every open request is recorded."""
        if not 0.01 <= interval <= 60:
            raise CommandError("--interval must lie between 0.01 and 60 seconds")
        # Nothing is to be begun, and logged as failed again and again, where the tables are missing.
        Endpoint.objects.using(current().DATABASE).select_related("state").first()
        stop = threading.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: stop.set())
        periodic = [
            _start(stop, lambda: prune(max_seconds=PRUNE_SECONDS), first=0.0, every=PRUNE_EVERY),
            _start(stop, tell_people, first=min(FIRST_ALERT_AFTER, ALERT_EVERY), every=ALERT_EVERY),
        ]
        self.stderr.write("Delivering webhooks; stop with Ctrl-C or SIGTERM.")
        finished = standalone.run(stop, interval=interval)
        for thread in periodic:
            thread.join(PERIODIC_GRACE)
        if not finished:
            raise CommandError(
                "Some work did not finish before the shutdown deadline. See the log for details."
            )


def _start(
    stop: threading.Event, work: Callable[[], object], *, first: float, every: float
) -> threading.Thread:
    thread = threading.Thread(
        target=_repeat, args=(stop, work, first, every), name="webhooks-beat", daemon=True
    )
    thread.start()
    return thread


def _repeat(stop: threading.Event, work: Callable[[], object], delay: float, every: float) -> None:
    while not stop.wait(delay):
        delay = every
        try:
            work()
        except Exception:  # whatever it is, the deliveries go on and the next time tries again
            logger.exception("periodic work failed")
        finally:
            connections.close_all()
