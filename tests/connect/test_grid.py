"""Each cell of the grid has the outcome that it had in the previous release.

To change an outcome deliberately, add the cell and its new events to `REPORTED_FAULTS`.

The tests run a sample. Set GRID=full to run every cell, which takes a few minutes.
"""

import os
import random
from itertools import cycle

import pytest

from tests.connect.grid.cells import CELLS, SUPPRESSIONS, Cell
from tests.connect.grid.records import Outcome, read_record, run_cells

pytestmark = [pytest.mark.slow, pytest.mark.once]

IS_FULL = os.environ.get("GRID") == "full"
SAMPLE_SIZE = 800
EMPTY = {"name": "new", "related": None}
OLD_EMPTY = {"name": "old", "related": None}
CREATED = ["created", "acme", {"name": "new"}]
STORED = {"name": "new", "related": {"id": 1, "name": "new", "items": []}}
REPORTED_FAULTS = {
    Cell("reverse one-to-one", *values): events
    for *values, events in [
        ("saved afterwards", "create", "admin", "children", ("related",), [["created", "acme", STORED]]),
        ("saved afterwards", "create", "atomic", "children", ("related",), [["created", "acme", STORED]]),
        ("saved afterwards", "create", "admin", "children", (), [["created", "acme", EMPTY]]),
        ("deleted", "update", "autocommit", "serializer", (), [["updated", "acme", EMPTY]]),
        ("deleted", "update", "autocommit", "children", (), [["updated", "acme", EMPTY]]),
        ("deleted", "update", "autocommit", "condition", (), []),
        ("unsaved", "create", "admin", "serializer", ("related",), [["created", "acme", EMPTY]]),
        ("deleted", "delete", "autocommit", "children", (), [["deleted", "acme", OLD_EMPTY]]),
        ("deleted", "delete", "autocommit", "linked children", (), [["deleted", "acme", OLD_EMPTY]]),
        ("deleted", "delete", "autocommit", "tenant and children", (), [["deleted", "stored", OLD_EMPTY]]),
        ("deleted", "update", "autocommit", "closing condition", (), [["deleted", "acme", {"name": "old"}]]),
        ("saved afterwards", "create", "admin", "condition with attribute", ("related",), [CREATED]),
        ("saved afterwards", "create", "atomic", "condition with attribute", ("related",), [CREATED]),
    ]
}


@pytest.fixture(scope="module")
def outcomes():
    if IS_FULL:
        return run_cells(CELLS)
    return run_cells([*REPORTED_FAULTS, *random.Random(0).sample(CELLS, SAMPLE_SIZE)])


@pytest.fixture(scope="module")
def record():
    return read_record() | {cell: Outcome(None, events) for cell, events in REPORTED_FAULTS.items()}


@pytest.mark.parametrize("cell", REPORTED_FAULTS, ids=lambda cell: ", ".join([*cell[1:5], *cell.options]))
def test_reported_fault(outcomes, cell):
    assert outcomes[cell] == (None, REPORTED_FAULTS[cell])


def test_every_cell_has_its_recorded_outcome(outcomes, record):
    assert {cell: outcome for cell, outcome in outcomes.items() if outcome != record[cell]} == {}


def test_setting_acts_as_a_deferred_block(outcomes):
    """An operation outside a transaction has the outcome that it has without the setting."""
    cells = random.Random(0).sample(list(outcomes), len(outcomes) if IS_FULL else len(outcomes) // 4)
    expected = outcomes | run_cells([cell for cell in cells if cell.caller != "autocommit"], deferral="block")
    for cell, outcome in run_cells(cells, deferral="setting").items():
        assert outcome == expected[cell], cell
        assert outcome.error in (None, outcomes[cell].error), cell


def test_suppression_removes_only_the_events_that_it_covers(outcomes, record):
    """Every fourth cell runs again with one kind of suppression."""
    plain_cells = random.Random(0).sample(list(outcomes), len(outcomes) // 4)
    cells = [cell._replace(suppression=kind) for cell, kind in zip(plain_cells, cycle(SUPPRESSIONS))]
    for cell, outcome in run_cells(cells).items():
        plain = record[cell._replace(suppression="")]
        if cell.suppression in ("all models", "the customer"):
            assert outcome.events == [], cell
            assert outcome.error in (None, plain.error), cell
        else:
            assert outcome == plain, cell
