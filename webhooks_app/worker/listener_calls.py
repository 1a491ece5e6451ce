"""Call `on_event` listeners in a separate thread, so that they cannot delay deliveries."""

import logging
import math
import time
from typing import Final

from django.db import connections

from ..conf import current
from ..db.switchover import refresh_connections
from ..pipeline.reporting.listeners import Call, has_waiting_calls, take_calls
from ..runtime.logs import LogLimiter
from .background import BackgroundThread

logger = logging.getLogger("webhooks_app.listeners")

# A call that takes longer than this is logged, because the process's other calls wait for it.
SLOW_CALL_SECONDS: Final = 60.0
# The interval at which a worker looks for calls that other processes have stored.
CHECK_SECONDS: Final = 5.0
# The thread closes its connection after this long without calls.
IDLE_CONNECTION_SECONDS: Final = 10.0
# How long a stopping worker keeps starting calls. The next version may not have the same listeners.
SHUTDOWN_SECONDS: Final = 5.0


class ListenerThread(BackgroundThread):
    """Makes the waiting calls. It uses the database only after the delivery loop has reported some."""

    name = "listeners"

    def __init__(self) -> None:
        self._has_calls = False
        self._check_at = 0.0
        self._stop_at = math.inf
        # The call in progress, and when it started on the monotonic clock.
        self._running: tuple[Call, float] | None = None
        self._log_limiter = LogLimiter()
        super().__init__(interval=IDLE_CONNECTION_SECONDS)

    def wake(self) -> None:
        """Make the thread take the waiting calls."""
        self._has_calls = True
        super().wake()

    def check_for_calls(self) -> bool:
        """Return whether a check is due and finds waiting calls. It uses the caller's connection."""
        if time.monotonic() < self._check_at:
            return False
        self._check_at = time.monotonic() + CHECK_SECONDS
        return has_waiting_calls()

    def log_slow_call(self) -> None:
        """Log the call in progress if it seems to hang, at most once a minute. Another thread calls this."""
        if (running := self._running) is None:
            return
        call, started_at = running
        seconds = time.monotonic() - started_at
        if seconds > SLOW_CALL_SECONDS and self._log_limiter.allow():
            message = "The listener %s has run for %.0f s for event %s."
            logger.error(message, call.listener.name, seconds, call.event.event_id)

    def stop(self) -> None:
        """Let the thread exit when no calls are left, or after SHUTDOWN_SECONDS."""
        self._stop_at = time.monotonic() + SHUTDOWN_SECONDS
        super().stop()

    def _is_busy(self) -> bool:
        return self._has_calls

    def _poll(self) -> None:
        if not self._has_calls:
            connections.close_all()
            return
        self._has_calls = False
        alias = current().DATABASE
        for call in take_calls(alias, stopping=lambda: time.monotonic() >= self._stop_at):
            self._running = (call, time.monotonic())
            call.run()
            self._running = None
            refresh_connections()
        # If another connection broke while it was idle, a listener would be the first to notice.
        for connection in connections.all(initialized_only=True):
            if connection.alias != alias:
                connection.close()
