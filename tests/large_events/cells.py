"""The situations in which a worker must start only what it can finish."""

from itertools import combinations, product
from typing import NamedTuple

# The size of an event in kB. `batch` stands for arrays of 1 MB.
SIZES = ("1", "50", "250", "batch")
ENDPOINTS = (1, 20, 600)
RECEIVERS = ("quick", "slow", "sipping", "hanging")
CPUS = ("core", "quarter")
PROTOCOLS = ("h1", "h2")
TRANSPORTS = ("curl", "requests")
WORKERS = ("run", "celery")
EVENTS_PER_BATCH = 5
# The backlog of each endpoint, by their number.
_BACKLOGS = {1: 200, 20: 60, 600: 8}


class Cell(NamedTuple):
    """One situation. Each endpoint has its own tenant and host. A `sipping` receiver reads slowly."""

    size: str
    endpoints: int
    receiver: str
    cpu: str
    protocol: str
    transport: str
    worker: str

    def __str__(self):
        return "-".join(map(str, self))

    @property
    def sends_batches(self):
        return self.size == "batch"

    @property
    def event_bytes(self):
        return 199_000 if self.sends_batches else 1000 * int(self.size)

    @property
    def events_per_endpoint(self):
        return EVENTS_PER_BATCH if self.sends_batches and self.endpoints > 20 else _BACKLOGS[self.endpoints]


def _list_pairs(cell):
    return set(combinations(enumerate(cell), 2))


def _cover_pairs(required):
    """Add cells until each pair of values occurs together."""
    candidates = [
        Cell(*values) for values in product(SIZES, ENDPOINTS, RECEIVERS, CPUS, PROTOCOLS, TRANSPORTS, WORKERS)
    ]
    cells = list(required)
    missing = set().union(*map(_list_pairs, candidates)).difference(*map(_list_pairs, cells))
    while missing:
        cells.append(max(candidates, key=lambda cell: len(_list_pairs(cell) & missing)))
        missing -= _list_pairs(cells[-1])
    return cells


SMALL = Cell("250", 1, "quick", "core", "h2", "curl", "run")
SMALL_CONTAINER = Cell("200", 600, "slow", "quarter", "h1", "curl", "run")
# This is the documented worst case, in which each request also has an HTTP/2 connection of its own.
MOST_MEMORY = Cell("250", 600, "hanging", "core", "h2", "curl", "run")
CELLS = _cover_pairs(
    [
        SMALL,
        SMALL_CONTAINER,
        # These need the most memory.
        Cell("1", 600, "hanging", "core", "h1", "curl", "run"),
        Cell("50", 600, "hanging", "quarter", "h1", "curl", "celery"),
        MOST_MEMORY,
        Cell("batch", 600, "hanging", "core", "h1", "requests", "run"),
        # One connection carries all of these uploads.
        Cell("250", 1, "slow", "quarter", "h2", "curl", "celery"),
        # These need the most CPU time.
        Cell("1", 600, "quick", "quarter", "h2", "curl", "celery"),
        Cell("250", 600, "quick", "quarter", "h1", "requests", "run"),
        Cell("batch", 600, "sipping", "quarter", "h2", "curl", "run"),
    ]
)
