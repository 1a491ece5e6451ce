"""`webhooks_run`: run the delivery pipeline in one process, without Celery or a Celery broker."""

import signal
import threading
import time
from typing import Any

from django.core.management.base import CommandError, CommandParser
from django.db import DatabaseError, InterfaceError, connections

from ...conf import current
from ...db.transactions import StatementTimeout, is_missing_schema_error, statement_timeout
from ...models import Endpoint
from ...notifications.thread import list_notification_services, send_notifications
from ...ops.alerts.wrong_keys import send_wrong_keys_alert
from ...ops.doctor import find_obstacles
from ...pipeline import publisher
from ...pipeline.fan_out.entries import has_pending_entries
from ...pipeline.master_keys import WRONG_KEYS_FIX, WRONG_KEYS_MESSAGE, has_wrong_master_keys
from ...worker import pruning, standalone
from ...worker.loop import DEFAULT_POLL_SECONDS
from ...worker.process import dedicate_connection
from .. import reloading
from ..base import DatabaseCommand

DEFAULT_INTERVAL_SECONDS = 0.2
DEFAULT_MAX_SECONDS = 300.0
# With --once, pruning gets the remaining time, but at least this much. The next run continues the work.
MIN_PRUNE_SECONDS = 5.0
# How long the check for missing migrations waits for a locked table.
SCHEMA_CHECK_SECONDS = 2.0
UNFINISHED_MESSAGE = "Some work did not finish before the shutdown deadline. See the log for details."


class Command(DatabaseCommand):
    """Runs fan-out, delivery, the periodic sweep, jobs, pruning and alerts until SIGTERM or Ctrl-C."""

    help = (
        "Deliver webhooks in this process, without Celery or a Celery broker. You can run several processes."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the options for the polling interval, a single run, reloading and checking."""
        parser.add_argument(
            "--interval",
            type=float,
            help=f"Seconds between polls. Default: POLL_INTERVAL_SECONDS or {DEFAULT_INTERVAL_SECONDS}, "
            f"or {DEFAULT_POLL_SECONDS} while notifications arrive.",
        )
        parser.add_argument("--once", action="store_true", help="Do the work that is due, then exit.")
        parser.add_argument(
            "--max-seconds",
            type=float,
            help=f"With --once, start no new work after this time. Default: {DEFAULT_MAX_SECONDS:.0f}.",
        )
        parser.add_argument(
            "--reload",
            action="store_true",
            help="Restart when code or settings change. For development only.",
        )
        parser.add_argument(
            "--check",
            action="store_true",
            help="Deliver nothing, and exit with status 1 if the databases or master keys are unusable.",
        )

    def execute(self, *args: Any, **options: Any) -> str | None:
        """With --reload, leave the system checks to the child, so that each message is printed once."""
        if options.get("reload") and not reloading.is_child():
            options["skip_checks"] = True
        try:
            return super().execute(*args, **options)
        finally:
            publisher.reset()  # After `call_command()`, wake-ups must not go to the threads that have ended.

    def handle(
        self,
        *args: Any,
        interval: float | None = None,
        once: bool = False,
        max_seconds: float | None = None,
        reload: bool = False,
        check: bool = False,
        **options: Any,
    ) -> None:
        """Run until a signal arrives, then wait for in-flight requests to be recorded."""
        if interval is None:
            interval = current().POLL_INTERVAL_SECONDS
        listening_interval = _choose_listening_interval(interval)
        if interval is None:
            interval = DEFAULT_INTERVAL_SECONDS
        if not 0.01 <= interval <= 60:
            raise CommandError("--interval must be between 0.01 and 60 seconds")
        _validate_mode(once=once, max_seconds=max_seconds, reload=reload, check=check)
        if check:
            _check_readiness()
            return
        if reload and not reloading.is_child():
            reloading.run_with_restarts(_catch_stop_signals(), self.stderr.write)
            return
        self._check_schema(once=once)
        stop = _catch_stop_signals()
        if once:
            _run_once(stop, interval, max_seconds or DEFAULT_MAX_SECONDS)
            return
        self.stderr.write("Delivering webhooks; stop with Ctrl-C or SIGTERM.")
        notifications = list_notification_services(is_enabled=True)
        if not standalone.run(
            stop, interval=interval, listening_interval=listening_interval, extra_services=notifications
        ):
            raise CommandError(UNFINISHED_MESSAGE)

    def _check_schema(self, *, once: bool) -> None:
        """Report missing migrations now, instead of logging an error on every poll.

        A permanent worker starts without the result if the database is down or locked, and waits for it.
        """
        alias = current().DATABASE
        endpoints = Endpoint.objects.select_related("state")
        try:
            if once:
                endpoints.first()
                return
            dedicate_connection(alias)
            with statement_timeout(alias, SCHEMA_CHECK_SECONDS):
                endpoints.first()
        except (DatabaseError, InterfaceError, StatementTimeout) as error:
            if is_missing_schema_error(error):
                raise
            message = f"The database {alias} is unavailable: {error.__cause__ or error}"
            if once:
                raise CommandError(message) from error
            self.stderr.write(f"{message}\nWaiting for the database.")
        connections[alias].close()


def _validate_mode(*, once: bool, max_seconds: float | None, reload: bool, check: bool) -> None:
    if max_seconds is not None and not once:
        raise CommandError("--max-seconds requires --once")
    if max_seconds is not None and not 1 <= max_seconds <= 86_400:
        raise CommandError("--max-seconds must be between 1 and 86400")
    if reload and once:
        raise CommandError("--reload cannot be used with --once")
    if check and (once or reload):
        raise CommandError("--check cannot be used with --once or --reload")


def _check_readiness() -> None:
    if obstacles := find_obstacles():
        lines = [f"{obstacle.subject}: {obstacle.message}. {obstacle.fix}".strip() for obstacle in obstacles]
        raise CommandError("\n".join(["A worker could not deliver.", *lines]))


def _choose_listening_interval(interval: float | None) -> float | None:
    """Return the interval while notifications arrive, or None if the worker is not to rely on them."""
    if interval is None:
        return DEFAULT_POLL_SECONDS
    # A worker that does not rely on them looks for jobs every second, which would defeat a longer interval.
    return interval if interval > standalone.POLL_SECONDS else None


def _catch_stop_signals() -> threading.Event:
    """Return an event that SIGTERM and Ctrl-C set."""
    stop = threading.Event()
    has_signal = False

    def handle_signal(*_: object) -> None:
        nonlocal has_signal
        # A second signal can interrupt this handler, and would wait forever for the event's lock.
        if not has_signal:
            has_signal = True
            stop.set()

    for signal_number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signal_number, handle_signal)
    return stop


def _run_once(stop: threading.Event, interval: float, max_seconds: float) -> None:
    if has_wrong_master_keys():
        send_wrong_keys_alert()
        raise CommandError(f"{WRONG_KEYS_MESSAGE}. {WRONG_KEYS_FIX}")
    deadline = time.monotonic() + max_seconds
    is_idle, has_finished = standalone.run_until_idle(
        lambda: stop.is_set() or time.monotonic() > deadline,
        interval=interval,
        # A slow receiver can keep the run busy until the platform ends it. A short run starts none of these.
        extra_services=list_notification_services(is_enabled=True),
    )
    if not stop.is_set():
        try:
            send_notifications(stop.is_set)
        finally:
            _check_outboxes()
            pruning.prune_in_caller(None, max_seconds=max(MIN_PRUNE_SECONDS, deadline - time.monotonic()))
    if not has_finished:
        raise CommandError(UNFINISHED_MESSAGE)
    if not is_idle:
        cause = (
            "A signal stopped the run" if stop.is_set() else f"The run reached its limit of {max_seconds:g} s"
        )
        raise CommandError(f"{cause} before all due work was done. The next run continues the work.")


def _check_outboxes() -> None:
    """Raise CommandError if an outbox is unavailable. The delivery loop only logs that, and looks idle."""
    for outbox_alias in current().OUTBOX_DATABASES:
        try:
            has_pending_entries(outbox_alias)
        except (DatabaseError, InterfaceError) as error:
            raise CommandError(
                f"The outbox database {outbox_alias} is unavailable ({type(error).__name__}), so its events "
                "were not sent."
            ) from None
