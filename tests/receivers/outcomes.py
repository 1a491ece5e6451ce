"""Run cells in another process, and record a release: `python -m tests.receivers.outcomes [VERSION]`."""

import sys
from typing import NamedTuple

from tests.support.grids import Grid

from .cells import KNOWN_FAULTS, Cell, add_comparisons, list_situations


class Outcome(NamedTuple):
    """A summary of a receiver's log.

    Attributes:
        lost: How many events did not arrive, apart from those that the receiver always rejects.
        others_delay: The mean seconds until the arrival of the events whose first request succeeded.
    """

    lost: int
    is_disabled: bool
    accepted_requests: int
    failed_requests: int
    others_delay: float
    max_delay: int


GRID = Grid(
    package="tests.receivers",
    cells=add_comparisons([*list_situations(), *KNOWN_FAULTS]),
    cell_type=Cell,
    outcome_type=Outcome,
    release="0.10.0",
)

if __name__ == "__main__":
    GRID.write_record(*sys.argv[1:])
