"""Each cell of the grid meets three requirements. If they conflict, the earlier one wins.

1. An operation that succeeded in 0.5.0 or 0.6.0 does not raise, and its event does not lose its tenant.
   Nor does a deletion that succeeded in 0.4.0 raise.
2. A save's event shows a reverse one-to-one relation as it is stored, if the loaded object was deleted or the
   relation is in `related`. `use_loaded_relations` keeps its meaning.
3. Every other cell has the outcome that it had in 0.6.0.

0.11.0 meets them, so each cell is also compared with that release.

The tests run a sample. Set GRID=full to run every cell, which takes a few minutes.
"""

import os
import random
from itertools import cycle

import pytest

from tests.connect.grid.cells import CELLS, REVERSE_ONE_TO_ONE, SUPPRESSIONS, Cell
from tests.connect.grid.records import read_record, run_cells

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
def v0_4():
    return read_record("0.4.0")


@pytest.fixture(scope="module")
def v0_5():
    return read_record("0.5.0")


@pytest.fixture(scope="module")
def v0_6():
    return read_record("0.6.0")


def prefers_loaded(cell):
    """Such a cell has no counterpart in 0.5.0, which lacks the option."""
    return "use_loaded_relations" in cell.options and "related" not in cell.options


def must_show_stored_row(cell):
    """A strict serializer cannot show an empty relation, and the other excluded readers do not show any."""
    return (
        cell.relation in REVERSE_ONE_TO_ONE
        and cell.operation != "delete"
        and cell.reader not in ("strict serializer", "tenant", "closing condition")
        and (cell.state.startswith("deleted") or "related" in cell.options)
        and not prefers_loaded(cell)
    )


def loses_attributes(cell):
    """A save's attributes reach a later event only in the same transaction, which is a documented limit."""
    is_completed_later = cell.state == "saved afterwards" and cell.caller == "autocommit"
    return is_completed_later and "attribute" in cell.reader and "related" in cell.options


def must_delete_as_in_0_4(cell, v0_4, v0_6):
    return cell.operation == "delete" and v0_6[cell].error and not v0_4[cell].error


def list_data(outcome):
    return [(action, data) for action, _, data in outcome.events]


def list_tenants(outcome):
    return [tenant for _, tenant, _ in outcome.events]


@pytest.mark.parametrize("cell", REPORTED_FAULTS, ids=lambda cell: ", ".join([*cell[1:5], *cell.options]))
def test_reported_fault(outcomes, cell):
    assert outcomes[cell] == (None, REPORTED_FAULTS[cell])


def test_every_cell_has_the_outcome_of_0_11(outcomes):
    record = read_record("0.11.0")
    assert {cell: outcome for cell, outcome in outcomes.items() if outcome != record[cell]} == {}


def test_setting_acts_as_a_deferred_block(outcomes):
    """An operation outside a transaction has the outcome that it has without the setting."""
    cells = random.Random(0).sample(list(outcomes), len(outcomes) if IS_FULL else len(outcomes) // 4)
    expected = outcomes | run_cells([cell for cell in cells if cell.caller != "autocommit"], deferral="block")
    for cell, outcome in run_cells(cells, deferral="setting").items():
        assert outcome == expected[cell], cell
        assert outcome.error in (None, outcomes[cell].error), cell


def test_suppression_removes_only_the_events_that_it_covers(outcomes):
    """Every fourth cell runs again with one kind of suppression."""
    record = read_record("0.11.0")
    plain_cells = random.Random(0).sample(list(outcomes), len(outcomes) // 4)
    cells = [cell._replace(suppression=kind) for cell, kind in zip(plain_cells, cycle(SUPPRESSIONS))]
    for cell, outcome in run_cells(cells).items():
        plain = record[cell._replace(suppression="")]
        if cell.suppression in ("all models", "the customer"):
            assert outcome.events == [], cell
            assert outcome.error in (None, plain.error), cell
        else:
            assert outcome == plain, cell


def test_operation_still_succeeds_and_keeps_its_tenant(outcomes, v0_5, v0_6):
    for cell, outcome in outcomes.items():
        for old in [v0_6[cell]] if prefers_loaded(cell) else [v0_5[cell], v0_6[cell]]:
            if old.error is None:
                assert outcome.error is None, cell
                if old.events and outcome.events and not loses_attributes(cell):
                    assert set(list_tenants(old)) - {None} <= set(list_tenants(outcome)), cell
                    assert list_tenants(outcome).count(None) <= list_tenants(old).count(None), cell


def test_reverse_one_to_one_relation_is_shown_as_stored(outcomes, v0_5, v0_6):
    """0.5.0 always read the stored row. The source of the tenant must not affect the data."""
    for cell in filter(must_show_stored_row, outcomes):
        if v0_5[cell].error and v0_6[cell].error:
            assert outcomes[cell] == v0_6[cell], cell
            continue
        with_fixed_tenant = cell._replace(reader=cell.reader.rpartition(" and ")[2])
        # A change of the tenant needs an event of its own, so the number of events can differ.
        allowed = [list_data(v0_5[twin]) for twin in (cell, with_fixed_tenant) if not v0_5[twin].error]
        assert list_data(outcomes[cell]) in allowed, cell


def test_deletion_omits_a_deleted_object_whose_children_are_read(outcomes, v0_4, v0_6):
    for cell, outcome in outcomes.items():
        if must_delete_as_in_0_4(cell, v0_4, v0_6):
            assert outcome.error is None, cell
            assert list_data(outcome)[-1] == list_data(v0_4[cell])[-1] == ("deleted", OLD_EMPTY), cell


def test_other_cells_are_unchanged(outcomes, v0_4, v0_5, v0_6):
    for cell, outcome in outcomes.items():
        if must_show_stored_row(cell) or must_delete_as_in_0_4(cell, v0_4, v0_6):
            continue
        if v0_6[cell].error and not v0_5[cell].error and not prefers_loaded(cell):
            assert list_data(outcome) == list_data(v0_5[cell]), cell
        else:
            assert outcome == v0_6[cell], cell
