"""Run cells in another process, and record a release: `python -m tests.outages.outcomes [VERSION]`."""

import sys
from typing import NamedTuple

from tests.support.grids import Grid

from .cells import CELLS, Cell


class Outcome(NamedTuple):
    """The mistakes in one cell, with the worst first.

    Attributes:
        wrong_emails: The emails to owners whose own host never failed.
        false_alerts: The alerts that blame the wrong side, or report a recovery that has not happened.
        uninformed_owners: The owners whose own host failed, and who got no email.
        alerted_at: The minute of the first alert about the network, if any.
    """

    wrongly_disabled: int
    wrong_emails: int
    false_alerts: int
    uninformed_owners: int
    alerted_at: int | None


GRID = Grid(package="tests.outages", cells=CELLS, cell_type=Cell, outcome_type=Outcome, release="0.10.0")

if __name__ == "__main__":
    GRID.write_record(*sys.argv[1:])
