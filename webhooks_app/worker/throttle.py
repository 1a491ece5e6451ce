"""The pace of bulk work: beside live work it goes in small steps with rests, alone as fast as it can."""

import time

from ..pipeline.admission import BATCH_IN_ALL

# Seconds. Whoever saw a new event so lately expects another one.
LIVE_FOR = 10.0
# So many bulk deliveries a lease takes beside live work.
AT_ONCE = 10
# How many times as long as a batch of a job took the rest after it is, in seconds at most.
TIMES, LONGEST_REST = 2.5, 0.2


class Pace:
    """What one process has seen of live work."""

    def __init__(self) -> None:
        self._live_until = 0.0

    def saw_live(self) -> None:
        """Note that there is live work."""
        self._live_until = time.monotonic() + LIVE_FOR

    @property
    def is_beside_live(self) -> bool:
        """Whether live work is to be expected."""
        return time.monotonic() < self._live_until

    @property
    def most(self) -> int:
        """How many bulk deliveries a lease may take."""
        return AT_ONCE if self.is_beside_live else BATCH_IN_ALL

    def rest(self, took: float) -> float:
        """Return for how many seconds to rest after a batch of a job that took so many."""
        return min(LONGEST_REST, TIMES * took) if self.is_beside_live else 0.0


pace = Pace()
