"""Measure interruptions: the periods in which the sender was not listening to its connections.

A whole process is interrupted while it is suspended, or while a task holds the interpreter lock. A libcurl
loop is also interrupted while its thread does other work, such as waiting for the database.
"""

from math import inf
from time import monotonic
from typing import Final

from ..runtime.process import PerProcess

# Shorter interruptions are part of normal operation.
MIN_INTERRUPTION_SECONDS: Final = 0.5
# An interruption is noticed only if it outlasts a planned wait, so waits must be short while requests are
# open.
MAX_UNOBSERVED_SECONDS: Final = 0.125


class InterruptionClock:
    """Adds up the interruptions of one thread, which calls `expect()` regularly. Any thread can read it."""

    def __init__(self) -> None:
        # The total of the past interruptions, and when the next call is due. A tuple is replaced atomically.
        self._state = (0.0, inf)

    def expect(self, seconds: float) -> None:
        """Announce that the next call follows within `seconds`."""
        self._state = (self.read(), monotonic() + seconds)

    def read(self) -> float:
        """Return the seconds of all interruptions, including one that the thread has not noticed yet."""
        total, due_at = self._state
        overdue_seconds = monotonic() - due_at
        return total + overdue_seconds if overdue_seconds >= MIN_INTERRUPTION_SECONDS else total


def measure_interruption(clock: InterruptionClock, offset: float) -> float:
    """Return the seconds of interruption since `clock.read()` returned `offset`, or 0 if they are few."""
    seconds = clock.read() - offset
    return seconds if seconds >= MIN_INTERRUPTION_SECONDS else 0.0


# The interruptions of the whole process. The watchdog thread drives this clock.
process_clock: Final = PerProcess(InterruptionClock)
