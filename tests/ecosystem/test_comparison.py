"""The comparison with the previous release reports every difference that is not listed exactly."""

import pytest

from tests.compat.releases import PREVIOUS_RELEASE

from .comparison import CHANGED, DATA, Operation, compare
from .packages import PACKAGES

SAVE = Operation("Order.edit", "related", "save")
DELETE = Operation("Order.edit", "related", "delete")


@pytest.mark.parametrize(
    ("result", "changed", "passes"),
    [
        ("old", {}, True),
        ("new", {}, False),
        ("new", {SAVE: "new"}, True),
        ("other", {SAVE: "new"}, False),
        ("old", {SAVE: "new"}, False),
        ("old", {SAVE: "old"}, False),
    ],
)
def test_listed_change_allows_one_result(result, changed, passes):
    faults = list(compare({SAVE: result}, {SAVE: "old"}, changed))
    assert (not faults) == passes


def test_operations_must_be_recorded_and_must_run():
    results = {SAVE: "saved", DELETE: "deleted"}
    assert list(dict(compare(results, {SAVE: "saved"}, {}))) == [DELETE]
    assert list(dict(compare({SAVE: "saved"}, results, {}))) == [DELETE]


def test_previous_release_is_recorded_for_every_package():
    assert {path.stem for path in (DATA / PREVIOUS_RELEASE).glob("*.json")} == PACKAGES.keys()
    assert CHANGED.keys() <= PACKAGES.keys()
