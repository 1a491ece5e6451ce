"""Benchmark targets and JSON output."""

import pytest

from bench.results import Result, at_least, at_most


@pytest.mark.parametrize(
    ("value", "low", "high"),
    [(9.9, False, True), (10, True, True), (10.1, True, False), (None, False, False)],
)
def test_bounds_are_inclusive_and_missing_metric_fails_target(value: float | None, low: bool, high: bool):
    metrics = {} if value is None else {"metric": value}
    assert at_least("metric", 10).is_reached(metrics) is low
    assert at_most("metric", 10).is_reached(metrics) is high


def test_output_lists_missed_targets():
    result = Result("row", {"speed": 5, "cpu": 1}, (at_least("speed", 6), at_most("cpu", 2)))
    line = result.as_dict()
    assert line == {
        "name": "row",
        "speed": 5,
        "cpu": 1,
        "target": "speed >= 6; cpu <= 2",
        "reached": False,
        "missed": ["speed >= 6"],
    }


def test_without_targets_there_is_no_verdict():
    assert "reached" not in Result("row", {"speed": 5}).as_dict()
