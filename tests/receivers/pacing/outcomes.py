"""Run the cells, and record a release: `python -m tests.receivers.pacing.outcomes [VERSION]`."""

import sys
from typing import NamedTuple

from tests.support.grids import Grid

from .cells import Cell, list_baselines


class Outcome(NamedTuple):
    """A summary of a receiver's log. After the receiver has changed, a minute is left out of the counts.

    Attributes:
        share: The share of the receiver's capacity that a backlog used for new events, after the ramp.
        max_wait: Without a backlog, the longest wait of an event whose request did not hang.
        last_wait: The shortest wait at the end of steady traffic. It is 0 if no backlog has lasted.
        rejections: The requests that the receiver rejected because all its workers were busy.
    """

    timeouts: int
    duplicates: int
    share: float
    max_wait: float
    last_wait: float
    rejections: int


GRID = Grid(
    package="tests.receivers.pacing",
    cells=list_baselines(),
    cell_type=Cell,
    outcome_type=Outcome,
    release="0.10.0",
)

if __name__ == "__main__":
    GRID.write_record(*sys.argv[1:])
