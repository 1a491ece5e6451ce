"""The dimensions of the grid, and a selection of cells that has every combination of three values."""

from functools import cache
from itertools import combinations, product
from random import Random
from typing import NamedTuple

SERVER_FAILURES = ("500", "502", "503", "504", "timeout")
RANDOM_FAILURES = ("400", "429", *SERVER_FAILURES, "refused")
# The failures that each receiver can give.
FAILURES = {
    "healthy": ("none",),
    "random_2": RANDOM_FAILURES,
    "random_10": RANDOM_FAILURES,
    "random_25": RANDOM_FAILURES,
    "rate_limit": ("429", "503", "refused"),
    "size_limit": ("400", "413", "500", "502"),
    "time_limit": ("502", "503", "504", "timeout"),
    "one_bad": ("400", "413", *SERVER_FAILURES),
    "tenth_bad": ("400", "413", *SERVER_FAILURES),
    "down": RANDOM_FAILURES,
}
TRAFFIC = ("stream", "backlog", "recovery")
ORDERINGS = ("none", "subject", "fifo")
POLICIES = ("standard", "strict", "exponential", "quick")


class Cell(NamedTuple):
    """One situation. A `batch_size` of 0 means that the endpoint does not batch."""

    receiver: str
    failure: str
    traffic: str
    ordering: str
    policy: str
    events: int
    batch_size: int

    def __str__(self):
        return "-".join(map(str, self))

    @classmethod
    def parse(cls, name):
        *words, events, batch_size = name.split("-")
        return cls(*words, int(events), int(batch_size))

    @property
    def without_batches(self):
        return self._replace(batch_size=0)

    @property
    def control(self):
        """The cell that this one's 503 responses are compared with, or None."""
        if self.failure == "503" and self.receiver.startswith("random"):
            return self._replace(failure="502")
        if self.failure == "503" and self.receiver == "rate_limit":
            return self._replace(failure="429")
        return None


# Faults of a release, and of rules that were tried. Some of them need more events than the grid has.
KNOWN_FAULTS = [
    Cell.parse(name)
    for name in (
        "size_limit-413-backlog-none-standard-200-8",
        "tenth_bad-400-backlog-none-standard-1000-100",
        "time_limit-timeout-backlog-none-standard-200-8",
        "time_limit-502-backlog-none-standard-200-8",
        "random_10-503-backlog-none-standard-1000-8",
        "random_25-503-backlog-none-exponential-600-24",
        "rate_limit-503-backlog-none-quick-200-2",
        "rate_limit-503-backlog-none-standard-400-2",
    )
]


def _cover_triples(rows):
    """Yield rows until they contain every combination of three values that any row has."""
    Random(0).shuffle(rows)
    missing = {row: set(combinations(enumerate(row), 3)) for row in rows}
    while missing:
        best = max(missing, key=lambda row: len(missing[row]))
        yield best
        covered = missing[best]
        missing = {row: rest for row, triples in missing.items() if (rest := triples - covered)}


@cache
def list_situations():
    """Return the grid's cells with batches. `add_comparisons()` adds those without."""
    receivers = [(receiver, failure) for receiver, failures in FAILURES.items() for failure in failures]
    rows = [(*receiver, *rest) for receiver, *rest in product(receivers, TRAFFIC, ORDERINGS, POLICIES)]
    cells = []
    for receiver, *rest in _cover_triples(rows):
        # With fewer than ten events, some batches would have no bad one.
        batch_size = 10 if receiver == "tenth_bad" else 8
        cells.append(Cell(receiver, *rest, events=25 * batch_size, batch_size=batch_size))
    return sorted(cells)


def add_comparisons(cells):
    """Return the cells, and those that they are compared with."""
    cells = {*cells, *(cell.without_batches for cell in cells)}
    return sorted(cells | {cell.control for cell in cells if cell.control})
