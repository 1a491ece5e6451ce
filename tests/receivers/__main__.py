"""Print the outcome of each named cell: `python -m tests.receivers CELL...`."""

import sys

from .cells import Cell
from .running import print_outcomes, set_up

if __name__ == "__main__":
    set_up()

    from .simulation import Simulation

    print_outcomes(Simulation, map(Cell.parse, sys.argv[1:]))
