"""Help long-lived threads recover from errors: close broken connections, and back off between attempts."""

import time

from django.db import OperationalError, connections

from ..core.retries.retry import backoff
from ..runtime.logs import LogLimiter

MAX_RETRY_SECONDS = 15.0
# While an error recurs, its traceback is logged at this interval.
TRACEBACK_INTERVAL_SECONDS = 300.0
# Neither driver reports a code for a failed connection. With these words, the server is up, but has rejected
# the credentials, or the process has no file descriptor left.
_PROCESS_FAULT_WORDS = ("authentication failed", "not permitted to log in", "Too many open files")


class Outage:
    """Tracks the consecutive failures of one activity, to space out its retries and its tracebacks."""

    def __init__(self, *, min_delay: float = 0.5, max_delay: float = MAX_RETRY_SECONDS) -> None:
        self._min_delay = min_delay
        self._max_delay = max_delay
        self._since: float | None = None
        self._retry_at = 0.0
        self._traceback_limiter = LogLimiter(seconds=TRACEBACK_INTERVAL_SECONDS)

    @property
    def seconds_left(self) -> float:
        """The time until the next attempt, or 0 if it is due."""
        return max(0.0, self._retry_at - time.monotonic())

    def record_failure(self) -> float:
        """Return the seconds to wait before the next attempt."""
        now = time.monotonic()
        self._since = self._since or now
        delay = backoff(now - self._since, minimum=self._min_delay, maximum=self._max_delay)
        self._retry_at = now + delay
        return delay

    def record_success(self) -> None:
        """End the outage, so that the next failure has the shortest delay."""
        self._since = None

    def get_exc_info(self, error: BaseException) -> BaseException | None:
        """Return the `exc_info` for logging an error: None if such a traceback was logged recently."""
        return error if self._traceback_limiter.allow(str(type(error))) else None


def needs_new_process(error: Exception) -> bool:
    """Return whether a connection failed for a reason that a restart, which rereads the settings, can fix."""
    return isinstance(error, OperationalError) and any(words in str(error) for words in _PROCESS_FAULT_WORDS)


def close_broken_connections() -> None:
    """Close this thread's unusable connections, so that the next query reconnects.

    Django closes broken connections between requests, and Celery closes them between tasks. The worker's
    own threads run outside requests and tasks, so they must call this function.
    """
    for connection in connections.all(initialized_only=True):
        is_suspect = connection.connection is not None and connection.errors_occurred
        if is_suspect and not connection.in_atomic_block:
            connection.errors_occurred = False
            if not connection.is_usable():
                connection.close()
