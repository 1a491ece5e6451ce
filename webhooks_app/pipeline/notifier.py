"""Wake `webhooks_run` with a PostgreSQL notification, if QUEUE is "notify".

The notification is sent after the commit, on the connection that has committed. Workers also poll, so it may
be lost. `worker.listener` receives it.
"""

import logging
import math
import time
from typing import Final

from django.db import connections

from ..conf import current
from ..db.notify import can_notify, notify
from ..runtime.logs import LogLimiter

logger = logging.getLogger("webhooks_app.pipeline")

CHANNEL: Final = "webhooks_app"
# A process sends no further notification for this long after one, because the listener then wakes the
# worker a second time.
MERGE_SECONDS: Final = 0.02
# This payload marks the notification that follows it: that one is only about new events, and its sender will
# also notify for the next event. The worker then needs neither a poll nor a second wake-up.
NEW_EVENTS: Final = "webhooks_app.new_events"
# If a process commits events at shorter intervals, it merges their notifications to save round trips.
BURST_SECONDS: Final = 0.005


class NotifyQueue:
    """Notifies from the calling thread, so that a web process needs no further connection."""

    def __init__(self) -> None:
        self._sent_at: dict[tuple[str, str], float] = {}
        self._last_event_at = -math.inf
        self._log_limiter = LogLimiter()

    def publish(self, task: str, alias: str | None = None, *, is_for_events: bool = False) -> None:
        """Notify the workers through the database `alias`. An error is logged instead of raised."""
        alias = alias or current().DATABASE
        now = time.monotonic()
        is_outside_burst = is_for_events and now >= self._last_event_at + BURST_SECONDS
        if is_for_events:
            self._last_event_at = now
        if now < self._sent_at.get((alias, task), -math.inf) + MERGE_SECONDS:
            return
        try:
            if not can_notify(connections[alias]):
                return
            if is_outside_burst:
                notify(connections[alias], CHANNEL, NEW_EVENTS, task)
            else:
                self._sent_at[alias, task] = now
                notify(connections[alias], CHANNEL, task)
        except Exception as error:  # The caller's work is committed.
            if self._log_limiter.allow(alias):
                logger.warning(
                    "Could not notify the workers through database %s (%s). "
                    "They will find pending work when they next poll the database.",
                    *(alias, type(error).__name__),
                )
