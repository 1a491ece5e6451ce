"""Run cells in another process, and record a release: `python -m tests.transports.outcomes [VERSION]`."""

import sys
from typing import NamedTuple

from tests.support.grids import Grid

from .cells import CELLS, Cell


class Outcome(NamedTuple):
    """The mistakes in one cell, with the worst first.

    Attributes:
        lost: The events that the receiver did not get in three attempts.
        duplicates: The requests for an event that the receiver had already got.
        failed_attempts: The attempts that were aborted, or do not have the receiver's status.
        unread_headers: How many of `Retry-After` and `webhook-delivery` the last event's result lacks.
        errors: The kinds of failed attempts.
    """

    lost: int
    duplicates: int
    failed_attempts: int
    unread_headers: int
    errors: list[str]


FLAWLESS = Outcome(0, 0, 0, 0, [])


GRID = Grid(
    package="tests.transports",
    cells=CELLS,
    cell_type=Cell,
    outcome_type=Outcome,
    release="0.10.0",
    default=FLAWLESS,
)

if __name__ == "__main__":
    GRID.write_record(*sys.argv[1:])
