"""Each healthy receiver gets its events as fast as it can take them, and once. `GRID=full` runs all cells."""

import os
from random import Random

import pytest

from .cells import KNOWN_FAULTS, ROWS
from .outcomes import read_record, run_cells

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


def backs_off(cell, outcome, released):
    """These backlogs have 250 to 1,000 events. A proxy's timeout of five seconds is a stated limit."""
    max_duplicates = 25 if cell.variant == "gateway_5" else 10
    is_rarely_harmed = outcome.duplicates <= max_duplicates and outcome.rejections <= 80
    return is_rarely_harmed and outcome.share >= 0.9 * released.share


def is_isolated(cell, outcome, released):
    return outcome.max_wait <= (cell.mean_seconds if cell.variant == "slow_neighbor" else released.max_wait)


def is_much_better(cell, outcome, released):
    return outcome.share >= max(0.8, released.share) and outcome.timeouts <= released.timeouts / 4


REQUIREMENTS = {
    "steady": keeps_up,
    "ramp": uses_capacity_without_harm,
    "pool": uses_capacity_without_harm,
    "change": uses_capacity_without_harm,
    "hang": delays_no_other_event,
    "slow": is_no_worse,
    "overload": backs_off,
    "neighbor": is_isolated,
    "limit": is_much_better,
}


def select_cells(row):
    cells = ROWS[row]
    sample = cells if IS_FULL else Random(0).sample(cells, SAMPLE_SIZE)
    return [cell for cell in cells if cell in sample or cell in KNOWN_FAULTS]


def find_faults(row, outcomes):
    record = read_record()
    return {
        str(cell): (outcome, record[cell])
        for cell, outcome in outcomes.items()
        if not REQUIREMENTS[row](cell, outcome, record[cell])
    }


@pytest.mark.parametrize("row", ROWS)
def test_receivers_meet_their_requirement(row):
    cells = select_cells(row)
    outcomes = run_cells(cells)
    assert list(outcomes) == cells
    assert find_faults(row, outcomes) == {}


def test_grid_finds_the_faults_of_the_release():
    record = read_record()
    faults = {name for row in ROWS for name in find_faults(row, {cell: record[cell] for cell in ROWS[row]})}
    assert faults >= set(map(str, KNOWN_FAULTS))
