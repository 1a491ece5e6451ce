"""Print the outcome of each named cell: `python -m tests.receivers.pacing CELL...`."""

import sys

from tests.receivers.running import print_outcomes, set_up

from .cells import Cell

if __name__ == "__main__":
    set_up()

    from .simulation import Simulation

    print_outcomes(Simulation, map(Cell.parse, sys.argv[1:]))
