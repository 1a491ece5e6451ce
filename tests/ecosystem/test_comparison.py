"""The comparison with the releases reports every difference that has no exact reason."""

import pytest

from .comparison import FAILED, Difference, Operation, compare, read_records
from .differences import DIFFERENCES
from .packages import PACKAGES

SAVE = Operation("Order.edit", "related", "save")
DELETE = Operation("Order.edit", "related", "delete")


def list_save(*releases, now=()):
    return [Difference(releases, "A reason.", {SAVE.scenario: [SAVE.step]}, [SAVE.variant], now)]


@pytest.mark.parametrize(
    ("result", "differences", "passes"),
    [
        ("second", [], False),
        ("second", list_save("1"), True),
        ("first", list_save("2"), True),
        ("first", list_save("1", "2"), False),
        ("third", list_save("1"), False),
        ("third", list_save("1", "2"), False),
        ("third", list_save("1", "2", now=["third"]), True),
        ("fourth", list_save("1", "2", now=["third"]), False),
    ],
)
def test_reason_allows_one_result(result, differences, passes):
    faults = list(compare({SAVE: result}, {"1": {SAVE: "first"}, "2": {SAVE: "second"}}, differences))
    assert (not faults) == passes


def test_operations_must_be_recorded_unless_the_release_failed_before_them():
    results = {SAVE: "saved", DELETE: "deleted"}
    assert list(dict(compare(results, {"1": {SAVE: "saved"}}, []))) == [DELETE]
    assert list(dict(compare({SAVE: "saved"}, {"1": results}, []))) == [DELETE]
    assert not list(compare(results, {"1": {SAVE: f"{FAILED} TypeError"}, "2": results}, list_save("1")))


def test_breaks_of_0_5_0_are_reported():
    records = read_records("django_saves")
    faults = compare(records["0.5.0"], {"0.4.0": records["0.4.0"]}, DIFFERENCES["django_saves"])
    assert {operation.scenario for operation, message in faults if "It differs from" in message} >= {
        "Activity.delete_the_target",
        "Activity.delete_the_named_target",
        "Member.create_before_the_profile",
        "Member.update_before_the_loaded_profile",
        "Payment.pay_before_the_loaded_order",
        "Payment.pay_with_a_child_model",
        "Note.delete_softly",
        "Cart.keep_rows_in_private_attributes",
        "Article.clear_a_cache_in_a_later_receiver",
    }


def test_differences_belong_to_listed_packages():
    assert DIFFERENCES.keys() <= PACKAGES.keys()
