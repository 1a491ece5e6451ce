"""Throttle bulk work while the process has live traffic. Otherwise, bulk work runs at full speed.

Bulk work consists of jobs, such as a recovery, and the deliveries that they queue. Live traffic is the
delivery of new events.
"""

import time

from ..pipeline.scheduling.admission import MAX_LEASE_SIZE

# Throttling continues for this long after the last new event.
LIVE_PERIOD_SECONDS = 10.0
# The maximum number of bulk requests in flight while throttled.
THROTTLED_BULK_LIMIT = 10
# After each batch, a throttled job sleeps for this multiple of the batch's duration, up to the maximum.
DELAY_FACTOR, MAX_DELAY_SECONDS = 2.5, 0.2


class BulkThrottle:
    """Tracks live traffic in one worker, and derives the limits for bulk work from it."""

    def __init__(self) -> None:
        self._live_until = 0.0

    def record_live_traffic(self) -> None:
        """Record that a new event was handled."""
        self._live_until = time.monotonic() + LIVE_PERIOD_SECONDS

    @property
    def has_live_traffic(self) -> bool:
        """Whether there was live traffic recently."""
        return time.monotonic() < self._live_until

    @property
    def bulk_limit(self) -> int:
        """The maximum number of bulk requests in flight."""
        return THROTTLED_BULK_LIMIT if self.has_live_traffic else MAX_LEASE_SIZE

    def get_slow_bulk_limit(self, slots: int) -> int:
        """Return how many of the process's slots the bulk requests to slower receivers may use."""
        return max(THROTTLED_BULK_LIMIT, slots // 2) if self.has_live_traffic else slots

    def get_delay(self, batch_seconds: float) -> float:
        """Return the seconds to sleep after a job batch that ran for `batch_seconds`."""
        return min(MAX_DELAY_SECONDS, DELAY_FACTOR * batch_seconds) if self.has_live_traffic else 0.0
