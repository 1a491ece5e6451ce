"""Each healthy receiver gets its events as fast as it can take them, and once. `GRID=full` runs all cells."""

import os
from random import Random

import pytest

from .cells import KNOWN_FAULTS, ROWS
from .outcomes import GRID

pytestmark = [pytest.mark.slow, pytest.mark.once]

IS_FULL = os.environ.get("GRID") == "full"
SAMPLE_SIZE = 2


def keeps_up(cell, outcome, released):
    return outcome.last_wait == 0 and outcome.duplicates == 0


def uses_capacity_without_harm(cell, outcome, released):
    return outcome.share >= 0.9 and outcome.timeouts == outcome.duplicates == 0


def delays_no_other_event(cell, outcome, released):
    return outcome.max_wait <= released.max_wait + 2


def is_no_worse(cell, outcome, released):
    """The margins are for chance, because a different order of events changes which requests overlap."""
    return (
        outcome.share >= 0.9 * released.share
        and outcome.timeouts <= 1.1 * released.timeouts
        and outcome.max_wait <= 1.1 * released.max_wait
    )


def is_no_worse_after_a_ramp(cell, outcome, released):
    """Light traffic lowers a slow receiver's limit, so a burst can wait for one response."""
    return is_no_worse(cell, outcome, released._replace(max_wait=max(released.max_wait, cell.mean_seconds)))


def never_waits(cell, outcome, released):
    return keeps_up(cell, outcome, released) and outcome.max_wait <= 1


def backs_off(cell, outcome, released):
    """A proxy's timeout of five seconds and a queue of very slow requests are stated limits."""
    max_duplicates = 25 if cell.variant == "gateway_5" or cell.mean_seconds > 7.5 else 10
    is_rarely_harmed = outcome.duplicates <= max_duplicates and outcome.rejections <= 80
    return is_rarely_harmed and outcome.share >= 0.9 * released.share


def still_drains(cell, outcome, released):
    """The overload recurs, but the limit falls each time."""
    return outcome.share >= 0.75 and outcome.rejections <= 100


def is_isolated(cell, outcome, released):
    return outcome.max_wait <= (cell.mean_seconds if cell.variant == "slow_neighbor" else released.max_wait)


REQUIREMENTS = {
    "steady": keeps_up,
    "ramp": uses_capacity_without_harm,
    "pool": uses_capacity_without_harm,
    "change": uses_capacity_without_harm,
    "hang": delays_no_other_event,
    "slow": is_no_worse_after_a_ramp,
    "slow_backlog": uses_capacity_without_harm,
    "overload": backs_off,
    "neighbor": is_isolated,
    "ambiguous": is_no_worse,
    "stated": never_waits,
    "stated_backlog": uses_capacity_without_harm,
    "overstated": still_drains,
    "limit": is_no_worse,
}


def select_cells(row):
    cells = ROWS[row]
    sample = cells if IS_FULL else Random(0).sample(cells, SAMPLE_SIZE)
    known_faults = [cell for faults in KNOWN_FAULTS.values() for cell in faults]
    return [cell for cell in cells if cell in sample or cell in known_faults]


def find_faults(row, outcomes):
    record = GRID.read_record()
    return {
        str(cell): (outcome, record[cell.baseline])
        for cell, outcome in outcomes.items()
        if not REQUIREMENTS[row](cell, outcome, record[cell.baseline])
    }


@pytest.mark.parametrize("row", ROWS)
def test_receivers_meet_their_requirement(row):
    cells = select_cells(row)
    outcomes = GRID.run_cells(cells)
    assert list(outcomes) == cells
    assert find_faults(row, outcomes) == {}


@pytest.mark.parametrize("version", KNOWN_FAULTS)
def test_grid_finds_the_faults_of_the_release(version):
    record = GRID.read_record(version)
    faults = set()
    for row, cells in ROWS.items():
        faults.update(
            find_faults(row, {cell: record[cell.baseline] for cell in cells if cell.baseline in record})
        )
    assert faults >= set(map(str, KNOWN_FAULTS[version]))
