"""The cells of the grid, by the requirement that they check."""

import math
from itertools import product
from statistics import fmean
from typing import NamedTuple

# Stands for a receiver that works on any number of requests concurrently.
UNLIMITED = 0
BACKLOG = 0.0
# A long tail ends below the timeout, because an event takes as long on each attempt.
MAX_TAIL_SECONDS = 12
# The factors for the response time and the number of workers.
CHANGES = {"slower": (4, 1), "faster": (0.25, 1), "fewer": (1, 0.25), "more": (1, 4)}
NEIGHBORS = ("fast_neighbor", "new_neighbor", "slow_neighbor")


class Cell(NamedTuple):
    """One situation.

    Attributes:
        seconds: The time that a request takes: `0.3`, a range such as `1..3`, or one of `0.1,0.1,2`.
            `1.3~0.8` is a log-normal distribution with that median and sigma.
        per_second: The rate of steady traffic, or BACKLOG.
        variant: What else happens, or how the endpoint is configured.
        processes: How many workers send. A Celery pool is several of them.
        slots: The concurrent requests of each process: 4,096 with libcurl, and 256 with `requests`.
        seed: Selects the response times and the times of the events.
        min_in_flight: The endpoint's option, or 0. In a cell with a neighbor, the busy endpoints have it.
    """

    workers: int
    seconds: str
    per_second: float = BACKLOG
    variant: str = "plain"
    processes: int = 1
    slots: int = 4096
    seed: int = 0
    min_in_flight: int = 0

    def __str__(self):
        return "-".join(f"{value:g}" if isinstance(value, float) else str(value) for value in self)

    @classmethod
    def parse(cls, name):
        workers, seconds, per_second, variant, *numbers = name.split("-")
        return cls(int(workers), seconds, float(per_second), variant, *map(int, numbers))

    @property
    def baseline(self):
        """The cell whose outcome in the release this one is compared with."""
        return self._replace(min_in_flight=0)

    @property
    def mean_seconds(self):
        if "~" in self.seconds:
            median, sigma = map(float, self.seconds.split("~"))
            return median * math.exp(sigma**2 / 2)
        return fmean(map(float, self.seconds.replace("..", ",").split(",")))

    def draw_seconds(self, random):
        if "~" in self.seconds:
            median, sigma = map(float, self.seconds.split("~"))
            return min(random.lognormvariate(math.log(median), sigma), MAX_TAIL_SECONDS)
        if ".." in self.seconds:
            return random.uniform(*map(float, self.seconds.split("..")))
        return float(random.choice(self.seconds.split(","))) * random.uniform(0.99, 1.01)


def _alternate_processes(cells):
    return [cell._replace(processes=(1, 2, 4)[index % 3]) for index, cell in enumerate(cells)]


_POOL_SECONDS = ("0.1", "0.3", "0.9", "1.4", "2", "3", "0.1..3", "1..3", "0.1,1")
_SLOW_SECONDS = ("6", "9", "13", "2..10", "5..12", "6..16")
# These receivers have spare capacity, but their response times look like those of a queue.
_SLOWED = [Cell(UNLIMITED, "7", 2, "slowed", processes) for processes in (1, 2)]
_UNEVEN = [
    Cell(UNLIMITED, ",".join(["0.2"] * 7 + ["7"] * 3), 6, processes=1 + seed % 2, seed=seed)
    for seed in range(4)
]
_LONG_TAIL = [Cell(UNLIMITED, "1.3~0.8", processes=1 + seed % 2, seed=seed) for seed in range(2)]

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
        Cell(UNLIMITED, "5.5..6.5", 3),
        Cell(UNLIMITED, "8.5..9.5", 2, processes=2),
        Cell(UNLIMITED, "2", 2, "throttled"),
        Cell(UNLIMITED, "0.8", 10, "throttled"),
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
    ],
    "slow_backlog": [
        *(Cell(workers, "6") for workers in (1, 2, 6, 20)),
        Cell(2, "4.5"),
        Cell(16, "3.5"),
        Cell(UNLIMITED, "2..10", variant="long_timeout"),
    ],
    # The limit of 7 in 0.8.0 protected these receivers, whereas a higher one must first find their capacity.
    "overload": _alternate_processes(
        Cell(workers, seconds, variant=variant)
        for workers, seconds, variant in [
            *((16, "1.5", "rejects_500"), (10, "1.5", "rejects_503"), (10, "1.5", "rejects_429")),
            *((40, "1..3", "rejects_502"), (4, "1.5", "gateway_5"), (4, "1.2", "gateway_10")),
            *((4, "1.1", "round_robin"), (8, "1.1..2", "round_robin"), (16, "9", "plain")),
        ]
    ),
    "neighbor": [
        *(
            Cell(UNLIMITED, "2", variant=variant, processes=processes, slots=slots)
            for variant, processes, slots in product(NEIGHBORS, (1, 2), (256, 4096))
        ),
        *(Cell(UNLIMITED, "2", variant=variant, slots=256, min_in_flight=100) for variant in NEIGHBORS),
    ],
    "ambiguous": [*_SLOWED, *_UNEVEN, *_LONG_TAIL],
    "stated": [
        *(cell._replace(min_in_flight=30) for cell in [*_SLOWED, *_UNEVEN]),
        Cell(UNLIMITED, "7", 2, "flaky", min_in_flight=30),
    ],
    "stated_backlog": [
        *(cell._replace(min_in_flight=100) for cell in _LONG_TAIL),
        Cell(UNLIMITED, "13", variant="new", min_in_flight=100),
        Cell(20, "6", min_in_flight=20),
        Cell(40, "1.4", min_in_flight=10),
    ],
    # The operator has stated more than the receiver can take.
    "overstated": [
        Cell(10, "1.5", variant="rejects_429", processes=4, min_in_flight=30),
        Cell(16, "1.5", variant="rejects_500", min_in_flight=30),
        Cell(2, "3", min_in_flight=30),
    ],
    # These cells can miss the targets of their rows. docs/howto/slow-receivers.md states each limit.
    "limit": [
        Cell(1, "0.1,3"),
        Cell(1, "0.1,0.1,0.1,0.1,3"),
        Cell(2, "0.1,0.1,0.1,0.1,3"),
        Cell(UNLIMITED, "1.3", slots=256),
        Cell(UNLIMITED, "0.8", variant="outage"),
    ],
}

# The receivers with which the faults of each release were reported.
KNOWN_FAULTS = {
    "0.8.0": [
        Cell(1, "0.3"),
        Cell(2, "0.9"),
        Cell(40, "1.4"),
        Cell(UNLIMITED, "1.3", 12, processes=4),
        Cell(1, "3"),
    ],
    "0.9.0": [Cell(UNLIMITED, "5.5..6.5", 3), Cell(2, "4.5"), _SLOWED[0]._replace(min_in_flight=30)],
}


def list_baselines():
    return list(dict.fromkeys(cell.baseline for cells in ROWS.values() for cell in cells))
