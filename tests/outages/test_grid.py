"""Customers are not blamed for an outage of ours. `GRID=full` runs all cells instead of a sample."""

import os
from random import Random

import pytest

from .cells import CELLS, Cell
from .outcomes import GRID

pytestmark = [pytest.mark.slow, pytest.mark.once]

QUIET_WEEKEND = Cell(20, "sparse", "dead_hosts")
KNOWN_FAULTS = [Cell(3, "busy", "workers"), Cell(3, "busy", "workers_new"), Cell(20, "busy", "gradual")]
# Too few customers fail to show an outage, and a test passes between their failures.
UNRECOGNIZED_OUTAGE = Cell(3, "few_busy", "workers")
SAMPLE_SIZE = 4


@pytest.fixture(scope="module")
def outcomes():
    sample = Random(0).sample([cell for cell in CELLS if cell.customers < 200], SAMPLE_SIZE)
    return GRID.run_cells(
        CELLS
        if os.environ.get("GRID") == "full"
        else [*sample, *KNOWN_FAULTS, QUIET_WEEKEND, UNRECOGNIZED_OUTAGE]
    )


@pytest.mark.parametrize("mistake", ["wrongly_disabled", "wrong_emails", "false_alerts", "uninformed_owners"])
def test_no_cell_is_worse_than_in_the_release(outcomes, mistake):
    record = GRID.read_record()
    assert [
        cell for cell in outcomes if getattr(outcomes[cell], mistake) > getattr(record[cell], mistake)
    ] == []


def test_busy_installation_reports_exactly_its_outages_and_disables_nothing_for_them(outcomes):
    busy = {cell: outcome for cell, outcome in outcomes.items() if cell.traffic == "busy"}
    assert [cell for cell in busy if (busy[cell].alerted_at is not None) != cell.is_outage] == []
    assert [cell for cell in busy if busy[cell].wrongly_disabled] == []
    assert [cell for cell in busy if busy[cell].wrong_emails and cell.fault != "gradual"] == []


def test_dead_hosts_are_not_reported_as_working_again(outcomes):
    """The alert about the network remains, because no other customer is tried."""
    assert outcomes[QUIET_WEEKEND].false_alerts == 1


def test_grid_finds_the_faults_of_an_earlier_release():
    record = GRID.read_record("0.6.0")
    assert all(record[cell].wrongly_disabled == cell.customers for cell in KNOWN_FAULTS)
    assert record[QUIET_WEEKEND].false_alerts == 2
