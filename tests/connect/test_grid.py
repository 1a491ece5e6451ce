"""Each cell of the grid has the outcome that it had in the previous release.

To change an outcome deliberately, add the cell and its new outcome to `REPORTED_FAULTS`.

The tests run a sample. Set GRID=full to run every cell, which takes a few minutes.
"""

import os
import random
from itertools import cycle

import pytest

from tests.connect.grid.cells import CELLS, SUPPRESSIONS
from tests.connect.grid.records import read_record, run_cells

pytestmark = [pytest.mark.slow, pytest.mark.once]

IS_FULL = os.environ.get("GRID") == "full"
SAMPLE_SIZE = 800
CLEARED_KEY_EVENTS = {
    "serializer": ["updated", "acme", {"name": "old", "related": None}],
    "children": ["updated", "acme", {"name": "old", "related": None}],
    "condition": ["deleted", "acme", {"name": "old"}],
}
# The outcomes of the cells that differ from the previous release. `SET_NULL` emits without `related`.
REPORTED_FAULTS = {
    cell: outcome._replace(events=[CLEARED_KEY_EVENTS[cell.reader], *outcome.events])
    for cell, outcome in read_record().items()
    if cell.relation in ("foreign key", "one-to-one")
    and cell.state in ("deleted", "deleted by a query")
    and cell.operation != "create"
    and cell.caller == "autocommit"
    and cell.reader in CLEARED_KEY_EVENTS
    and "related" not in cell.options
}


@pytest.fixture(scope="module")
def outcomes():
    if IS_FULL:
        return run_cells(CELLS)
    return run_cells([*REPORTED_FAULTS, *random.Random(0).sample(CELLS, SAMPLE_SIZE)])


@pytest.fixture(scope="module")
def record():
    return read_record() | REPORTED_FAULTS


def test_every_cell_has_its_recorded_outcome(outcomes, record):
    assert {cell: outcome for cell, outcome in outcomes.items() if outcome != record[cell]} == {}


def test_transaction_has_one_event_for_each_row_and_tenant(outcomes):
    """An operation deletes its customer or renames it to "new". It can also affect the customer "other"."""
    for cell, (_, events) in outcomes.items():
        if cell.caller != "autocommit":
            rows = [(tenant, data["name"] == "other") for _, tenant, data in events]
            assert len(rows) == len(set(rows)), cell
            assert all(data["name"] != "old" for action, _, data in events if action != "deleted"), cell


def test_suppression_removes_only_the_events_that_it_covers(outcomes):
    """Every fourth cell runs again with one kind of suppression."""
    plain_cells = random.Random(0).sample(list(outcomes), len(outcomes) // 4)
    cells = [cell._replace(suppression=kind) for cell, kind in zip(plain_cells, cycle(SUPPRESSIONS))]
    for cell, outcome in run_cells(cells).items():
        plain = outcomes[cell._replace(suppression="")]
        if cell.suppression in ("all models", "the customer"):
            assert outcome.events == [], cell
            assert outcome.error in (None, plain.error), cell
        else:
            assert outcome == plain, cell
