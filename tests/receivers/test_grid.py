"""Every event that a receiver can accept arrives. `GRID=full` runs all cells instead of a sample."""

import os
from random import Random
from statistics import geometric_mean

import pytest

from .cells import KNOWN_FAULTS, Cell, add_comparisons, list_situations
from .outcomes import GRID

pytestmark = [pytest.mark.slow, pytest.mark.once]

IS_FULL = os.environ.get("GRID") == "full"
SAMPLE_SIZE = 12


@pytest.fixture(scope="module")
def outcomes():
    situations = list_situations() if IS_FULL else Random(0).sample(list_situations(), SAMPLE_SIZE)
    return GRID.run_cells(add_comparisons([*situations, *KNOWN_FAULTS]))


def find_harmful_batches(outcomes):
    harmful = []
    for cell, outcome in outcomes.items():
        single = outcomes[cell.without_batches]
        # Bad events hold an ordering group until its deadline. See docs/howto/batches.md.
        is_stated_limit = cell.receiver == "tenth_bad" and cell.ordering != "none"
        if (outcome.lost > single.lost and not is_stated_limit) or outcome.is_disabled > single.is_disabled:
            harmful.append(cell)
    return harmful


def find_throttled_receivers(outcomes):
    return [
        cell
        for cell, outcome in outcomes.items()
        if cell.control and cell.receiver != "rate_limit"
        # `quick` has `holds_on_503`, without which it loses events to a rate limiter.
        if cell.policy != "quick" or cell.ordering == "fifo"
        if outcome.others_delay > 1.25 * outcomes[cell.control].others_delay
    ]


def test_no_cell_loses_more_than_in_the_release(outcomes):
    record = GRID.read_record()
    assert [cell for cell, outcome in outcomes.items() if outcome.lost > record[cell].lost] == []


def test_no_cell_is_much_slower_than_in_the_release(outcomes):
    record = GRID.read_record()
    ratios = {
        cell: (outcome.max_delay + 10) / (record[cell].max_delay + 10) for cell, outcome in outcomes.items()
    }
    # One more failure of the last event adds a retry delay, which is several times as long as the one before.
    assert [cell for cell, ratio in ratios.items() if ratio > 6] == []
    assert geometric_mean(ratios.values()) <= 1.1


def test_batches_lose_nothing_and_disable_no_endpoint(outcomes):
    assert find_harmful_batches(outcomes) == []


def test_random_503_delays_other_events_like_502(outcomes):
    assert find_throttled_receivers(outcomes) == []


def test_limiter_with_503_causes_at_most_twice_the_failures_of_429(outcomes):
    ratios = {
        cell: outcome.failed_requests / max(1, outcomes[cell.control].failed_requests)
        for cell, outcome in outcomes.items()
        if cell.control and cell.receiver == "rate_limit"
        # With few concurrent requests, a long backlog needs `holds_on_503`. See docs/reference/policies.md.
        if not cell.batch_size or cell.events <= 25 * cell.batch_size or cell.policy == "quick"
    }
    assert max(ratios.values()) <= 2, ratios


def test_grid_finds_the_faults_of_an_earlier_release():
    record = GRID.read_record("0.6.0")
    outcomes = {cell: record[cell] for cell in add_comparisons(list_situations())}
    assert {"size_limit", "time_limit"} <= {cell.receiver for cell in find_harmful_batches(outcomes)}
    assert find_throttled_receivers(outcomes)


def test_backlog_after_an_outage_needs_few_requests():
    events = 10_000 if IS_FULL else 2_500
    failures = ("refused", "502", "503") if IS_FULL else ("502",)
    cells = [Cell("down", failure, "backlog", "none", "standard", events, 100) for failure in failures]
    outcomes = GRID.run_cells(cells)
    for cell in cells:
        assert outcomes[cell].lost == 0
        assert outcomes[cell].accepted_requests <= events / 10
