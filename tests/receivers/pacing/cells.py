"""The cells of the grid, by the requirement that they check."""

from itertools import product
from statistics import fmean
from typing import NamedTuple

# Stands for a receiver that works on any number of requests concurrently.
UNLIMITED = 0
BACKLOG = 0.0
# The factors for the response time and the number of workers.
CHANGES = {"slower": (4, 1), "faster": (0.25, 1), "fewer": (1, 0.25), "more": (1, 4)}
NEIGHBORS = ("fast_neighbor", "new_neighbor", "slow_neighbor")


class Cell(NamedTuple):
    """One situation.

    Attributes:
        seconds: The time that a request takes: `0.3`, a range such as `1..3`, or one of `0.1,0.1,2`.
        per_second: The rate of steady traffic, or BACKLOG.
        variant: What else happens, or how the endpoint is configured.
        processes: How many workers send. A Celery pool is several of them.
        slots: The concurrent requests of each process: 4,096 with libcurl, and 256 with `requests`.
    """

    workers: int
    seconds: str
    per_second: float = BACKLOG
    variant: str = "plain"
    processes: int = 1
    slots: int = 4096

    def __str__(self):
        return "-".join(f"{value:g}" if isinstance(value, float) else str(value) for value in self)

    @classmethod
    def parse(cls, name):
        workers, seconds, per_second, variant, processes, slots = name.split("-")
        return cls(int(workers), seconds, float(per_second), variant, int(processes), int(slots))

    @property
    def mean_seconds(self):
        return fmean(map(float, self.seconds.replace("..", ",").split(",")))

    def draw_seconds(self, random):
        if ".." in self.seconds:
            return random.uniform(*map(float, self.seconds.split("..")))
        return float(random.choice(self.seconds.split(","))) * random.uniform(0.99, 1.01)


def _alternate_processes(cells):
    return [cell._replace(processes=(1, 2, 4)[index % 3]) for index, cell in enumerate(cells)]


_POOL_SECONDS = ("0.1", "0.3", "0.9", "1.4", "2", "3", "0.1..3", "1..3", "0.1,1")
_SLOW_SECONDS = ("6", "9", "13", "2..10", "5..12", "6..16")

ROWS = {
    "steady": [
        *_alternate_processes(
            Cell(UNLIMITED, seconds, per_second)
            for seconds, per_second in [
                *(("0.1", 40), ("0.6", 30), ("1.3", 12), ("1.3", 40), ("2", 1), ("2", 30), ("3", 0.5)),
                *(("3", 15), ("4", 1), ("4", 12), ("0.1..4", 1), ("0.1..4", 20)),
            ]
        ),
        Cell(UNLIMITED, "1.3", 12, "flaky"),
        Cell(UNLIMITED, "0.8", 11, "short_timeout"),
    ],
    "ramp": [
        Cell(UNLIMITED, seconds, variant=variant, processes=processes)
        for seconds in ("0.5", "0.9", "1.3", "2", "0.5..2")
        for variant, processes in [("plain", 1), ("plain", 2), ("new", 1)]
    ],
    "pool": [
        *(Cell(workers, seconds) for workers, seconds in product((1, 2, 6, 40), _POOL_SECONDS)),
        *(Cell(workers, seconds, processes=2) for workers, seconds in product((1, 2), _POOL_SECONDS)),
        *(Cell(workers, seconds, processes=4) for workers, seconds in product((1, 6), ("0.3", "3", "1..3"))),
        *_alternate_processes(
            Cell(1, seconds, variant=variant)
            for variant in ("new", "upgraded", "batches", "receipts", "subject", "restart")
            for seconds in ("0.3", "3")
        ),
    ],
    "change": _alternate_processes(
        Cell(workers, seconds, variant=variant)
        for variant, receivers in {
            "slower": [(1, "0.3"), (1, "0.75"), (2, "0.75"), (6, "0.75"), (1, "0.1..0.75")],
            "faster": [(1, "3"), (6, "3"), (2, "1..3")],
            "fewer": [(4, "1"), (4, "3"), (8, "1..3"), (40, "3")],
            "more": [(1, "1"), (2, "0.1..3"), (10, "3")],
        }.items()
        for workers, seconds in receivers
    ),
    "hang": _alternate_processes(
        Cell(UNLIMITED, seconds, per_second, f"hang_{percent}")
        for seconds, per_second, percent in product(("0.1", "0.8", "2"), (0.5, 8), (2, 10, 25))
    ),
    "slow": [
        *(Cell(UNLIMITED, *values) for values in product(_SLOW_SECONDS, [BACKLOG], ("plain", "new"))),
        *(Cell(UNLIMITED, seconds, 0.4) for seconds in _SLOW_SECONDS),
        *(Cell(workers, "6") for workers in (1, 2, 6)),
    ],
    # The limit of 7 in 0.8.0 protected these receivers, whereas a higher one must first find their capacity.
    "overload": _alternate_processes(
        Cell(workers, seconds, variant=variant)
        for workers, seconds, variant in [
            *((16, "1.5", "rejects_500"), (10, "1.5", "rejects_503"), (10, "1.5", "rejects_429")),
            *((40, "1..3", "rejects_502"), (4, "1.5", "gateway_5"), (4, "1.2", "gateway_10")),
            *((4, "1.1", "round_robin"), (8, "1.1..2", "round_robin")),
        ]
    ),
    "neighbor": [
        Cell(UNLIMITED, "2", variant=variant, processes=processes, slots=slots)
        for variant, processes, slots in product(NEIGHBORS, (1, 2), (256, 4096))
    ],
    # These cells can miss the targets of their rows. docs/reference/limits.md states each limit.
    "limit": [
        Cell(1, "0.1,3"),
        Cell(1, "0.1,0.1,0.1,0.1,3"),
        Cell(2, "0.1,0.1,0.1,0.1,3"),
        Cell(UNLIMITED, "1.3", slots=256),
    ],
}

# The receivers with which the faults of 0.8.0 were reported.
KNOWN_FAULTS = [
    Cell(1, "0.3"),
    Cell(2, "0.9"),
    Cell(40, "1.4"),
    Cell(UNLIMITED, "1.3", 12, processes=4),
    Cell(1, "3"),
]


def list_cells():
    return [cell for cells in ROWS.values() for cell in cells]
