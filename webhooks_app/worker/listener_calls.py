"""Call `on_event` listeners in separate threads, so that they delay neither deliveries nor each other."""

import logging
import math
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

from django.db import connections

from ..db.kept_connections import KeptConnections
from ..pipeline.reporting.listener_calls import (
    CLAIM_DURATION,
    Call,
    CallQueue,
    extend_claims,
    has_waiting_calls,
    release_claim,
)
from ..runtime.logs import LogLimiter
from .callbacks import CallbackThreads

# A call that takes longer than this is logged, because its listener's other calls wait for it.
SLOW_CALL_SECONDS: Final = 60.0
# The interval at which a worker looks for calls that other processes have stored.
CHECK_SECONDS: Final = 5.0
# How long a stopping worker keeps starting calls. The next version may not have the same listeners.
SHUTDOWN_SECONDS: Final = 5.0


class ListenerThreads(CallbackThreads[Call]):
    """Makes one call at a time for each listener. It uses the database only after `wake()`."""

    name = "listeners"
    logger = logging.getLogger("webhooks_app.listeners")
    thread_name = "webhooks-listener"
    idle_connection_seconds = 10.0

    def __init__(self) -> None:
        self._queue = CallQueue()
        self._is_woken = False
        self._finished: deque[Call] = deque()
        self._check_at = 0.0
        self._stop_at = math.inf
        self._used_at = -math.inf
        self._log_limiter = LogLimiter()
        # A listener usually reads its event's data, which must not take a new connection for each call.
        kept = KeptConnections(extra_seconds=self.idle_connection_seconds)
        super().__init__(kept, interval=min(self.idle_connection_seconds, CLAIM_DURATION.total_seconds() / 4))

    def wake(self) -> None:
        """Make the thread look for the calls of all listeners."""
        self._is_woken = True
        super().wake()

    @property
    def has_calls(self) -> bool:
        """Whether a call may be waiting or running. A listener's search lasts until its calls have ended."""
        return self._is_woken or self._queue.may_have_calls

    def check_for_calls(self) -> bool:
        """Return whether a check is due and finds waiting calls. It uses the caller's connection."""
        if time.monotonic() < self._check_at:
            return False
        self._check_at = time.monotonic() + CHECK_SECONDS
        return has_waiting_calls()

    def log_slow_calls(self) -> None:
        """Log each call that seems to hang, at most once a minute. Another thread calls this."""
        for call, started_at in tuple(self._running.values()):
            seconds = time.monotonic() - started_at
            if seconds > SLOW_CALL_SECONDS and self._log_limiter.allow(call.listener.name):
                message = "The listener %s has run for %.0f s for event %s."
                self.logger.error(message, call.listener.name, seconds, call.event.event_id)

    def stop(self) -> None:
        """Let the thread exit when no calls are left, or after SHUTDOWN_SECONDS."""
        self._stop_at = time.monotonic() + SHUTDOWN_SECONDS
        super().stop()

    def _may_start_calls(self) -> bool:
        return time.monotonic() < self._stop_at

    def _is_busy(self) -> bool:
        return super()._is_busy() or bool(self._finished) or (self.has_calls and self._may_start_calls())

    def _claim(self) -> Iterator[Call]:
        if self._is_woken:
            self._queue.look_again()
            self._is_woken = False  # In this order, `has_calls` stays true.
        if not self._may_start_calls():
            self._queue.stop_looking()
        # A call is in `_finished` before it stops running, so it is deleted before its listener's next one.
        running = self._list_running()
        finished = list(self._finished)
        if not (finished or running or self._queue.may_have_calls):
            if time.monotonic() - self._used_at >= self.idle_connection_seconds:
                connections.close_all()
            return
        self._used_at = time.monotonic()
        calls = self._queue.advance(finished, running)
        for _ in finished:
            self._finished.popleft()
        yield from calls

    def _extend(self, running: list[Call]) -> None:
        extend_claims(running)

    def _release(self, work: Call) -> None:
        release_claim(work)

    def _call(self, work: Call) -> None:
        work.run()
        self._finished.append(work)

    def _describe(self, work: Call) -> str:
        return f"listener {work.listener.name} and event {work.event.event_id}"
