"""The deadlines of the `curl` transport's requests, DNS lookups and response bodies."""

from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from heapq import heappop, heappush
from math import inf
from time import monotonic

from .resolver import SLOW_LOOKUP_SECONDS, LookupResult, use_known_addresses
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


class SlowLookups:
    """The times at which open DNS lookups fall back to their hosts' known addresses."""

    def __init__(self) -> None:
        self._queue: deque[tuple[float, str, Future[LookupResult]]] = deque()

    def add(self, host: str, lookup: Future[LookupResult]) -> None:
        """Add a lookup that has just been started or joined."""
        self._queue.append((monotonic() + SLOW_LOOKUP_SECONDS, host, lookup))

    def earliest(self) -> float:
        """Return the next deadline, or infinity if there is none."""
        while self._queue:
            deadline, _, lookup = self._queue[0]
            if not lookup.done():
                return deadline
            self._queue.popleft()
        return inf

    def expire(self, now: float) -> None:
        """Stop the waits whose deadlines are not later than `now`."""
        while self.earliest() <= now:
            _, host, _ = self._queue.popleft()
            use_known_addresses(host)
