"""A healthy receiver gets each event once, with both transports. `GRID=full` runs all cells."""

import os
from random import Random

import pytest

from tests.support.plugins.servers import requires

from .cells import CELLS, MANY_HOSTS, Cell
from .outcomes import FLAWLESS, GRID
from .sending import EVENTS_PER_HOST

pytestmark = [pytest.mark.slow, pytest.mark.once, requires("nginx"), requires("apache2-bin")]

FORBIDDEN_HEADER = Cell("curl", "nginx", "h2", 200, "upgrade", "new")
DEAD_CONNECTION = Cell("curl", "nginx", "h2", 200, "clean", "dead")
HUNG_CONNECTION = Cell("curl", "nginx", "h2", 200, "clean", "hung")
CROWD = Cell("curl", "nginx", "h2", 200, "clean", "new", MANY_HOSTS)
SAMPLE_SIZE = 60


def may_lose_status(cell):
    """If its upstream server disconnects, Apache can reset an HTTP/2 stream before it has sent the status."""
    return cell.server == "apache" and cell.uses_http2 and cell.flaw in ("overstated", "cut")


@pytest.fixture(scope="module")
def outcomes():
    sample = Random(0).sample([cell for cell in CELLS if cell.hosts == 1], SAMPLE_SIZE)
    known_faults = [FORBIDDEN_HEADER, DEAD_CONNECTION, HUNG_CONNECTION, CROWD]
    return GRID.run_cells(CELLS if os.environ.get("GRID") == "full" else {*sample, *known_faults})


@pytest.fixture
def predictable(outcomes):
    return {cell: outcome for cell, outcome in outcomes.items() if not may_lose_status(cell)}


def test_no_event_is_lost(outcomes):
    assert [cell for cell, outcome in outcomes.items() if outcome.lost] == []


def test_working_connections_cause_no_mistake(predictable):
    working = {cell: outcome for cell, outcome in predictable.items() if not cell.is_silent}
    assert {cell: outcome for cell, outcome in working.items() if outcome != FLAWLESS} == {}


def test_silent_connection_costs_one_timeout_unless_it_acknowledges_packets(predictable):
    silent = {cell: outcome for cell, outcome in predictable.items() if cell.is_silent}
    assert silent
    for cell, outcome in silent.items():
        limit = EVENTS_PER_HOST if cell.connection == "hung" and cell.uses_http2 else 1
        assert outcome.failed_attempts <= limit, cell
        assert (outcome.duplicates, outcome.unread_headers) == (0, 0), cell
        assert set(outcome.errors) <= {"timeout/wait"}, cell


@pytest.mark.parametrize("mistake", ["duplicates", "failed_attempts", "unread_headers"])
def test_no_cell_is_worse_than_in_the_release(predictable, mistake):
    record = GRID.read_record()
    assert [
        cell for cell in predictable if getattr(predictable[cell], mistake) > getattr(record[cell], mistake)
    ] == []


def test_grid_finds_the_faults_of_an_earlier_release():
    record = GRID.read_record("0.7.0")
    assert record[FORBIDDEN_HEADER].duplicates
    assert record[DEAD_CONNECTION].lost == record[HUNG_CONNECTION].lost == EVENTS_PER_HOST
    assert any("too_costly" in error for error in record[CROWD].errors)
