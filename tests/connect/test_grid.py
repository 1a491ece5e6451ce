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
LOST_TENANT = [["deleted", "stored"], ["created", None]]
STORED = {"name": "new", "related": {"id": 1, "name": "new", "items": []}}
REPORTED_FAULTS = {
    Cell("reverse one-to-one", *values): events
    for *values, events in [
        ("saved afterwards", "create", "admin", "children", ("related",), [["created", "acme", STORED]]),
        ("saved afterwards", "create", "atomic", "children", ("related",), [["created", "acme", STORED]]),
        ("saved afterwards", "create", "admin", "children", (), [["created", "acme", STORED]]),
        ("deleted", "update", "autocommit", "serializer", (), [["updated", "acme", EMPTY]]),
        ("deleted", "update", "autocommit", "children", (), [["updated", "acme", EMPTY]]),
        ("deleted", "update", "autocommit", "condition", (), []),
        ("unsaved", "create", "admin", "serializer", ("related",), [["created", "acme", EMPTY]]),
        ("deleted", "delete", "autocommit", "children", (), [["deleted", "acme", OLD_EMPTY]]),
        ("deleted", "delete", "autocommit", "linked children", (), [["deleted", "acme", OLD_EMPTY]]),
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


def list_own_events(outcome):
    """Omit the events of the customer "other", which an operation can also affect."""
    return [event for event in outcome.events if event[2]["name"] != "other"]


def agrees(cell, outcome, recorded):
    """The release neither reported a change of tenant, nor merged a deletion with the changes before it."""
    if outcome == recorded:
        return True
    if outcome.error not in (None, recorded.error):
        return False
    events = list_own_events(outcome)
    if cell.operation == "delete" and cell.caller != "autocommit":
        return [action for action, _, _ in events] == ["deleted"]
    if outcome.error and not recorded.events and [event[:2] for event in events] == LOST_TENANT:
        return "tenant" in cell.reader and cell.state.startswith("deleted")  # The save fails afterwards.
    last_states = [
        [(tenant, data["name"]) for _, tenant, data in each[-1:]]
        for each in (events, list_own_events(recorded))
    ]
    return "tenant" in cell.reader and last_states[0] == last_states[1]


def test_every_cell_has_its_recorded_outcome(outcomes, record):
    assert {
        cell: outcome for cell, outcome in outcomes.items() if not agrees(cell, outcome, record[cell])
    } == {}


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
