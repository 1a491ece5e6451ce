"""The deadlines of the `curl` transport's requests, DNS lookups and response bodies."""

from collections.abc import Iterator
from heapq import heappop, heappush
from math import inf

from .transfer import Transfer


class Deadlines:
    """A heap of times on the monotonic clock. An entry is ignored after its request finishes."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, int, Transfer]] = []

    def add(self, transfer: Transfer, deadline: float) -> None:
        """Add a deadline for the transfer's current request."""
        heappush(self._heap, (deadline, transfer.serial, id(transfer), transfer))

    def earliest(self) -> float:
        """Return the next deadline, or infinity if there is none."""
        while self._heap:
            deadline, serial, _, transfer = self._heap[0]
            if serial == transfer.serial:
                return deadline
            heappop(self._heap)
        return inf

    def pop_due(self, now: float) -> Iterator[Transfer]:
        """Remove the deadlines up to `now`, and yield their transfers."""
        while self.earliest() <= now:
            _, _, _, transfer = heappop(self._heap)
            yield transfer
