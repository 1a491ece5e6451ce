"""Accounting for time on hold, which does not count toward the retry window."""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.json import stored_json
from webhooks_app.core.retries.retry import MAX_HOLD_SPANS, add_hold_span, count_held_seconds

SECONDS = st.integers(0, 1_000)
SPANS = st.lists(st.tuples(SECONDS, SECONDS).map(sorted), max_size=30)


def to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


@given(SPANS, SECONDS)
def test_every_held_second_counts_once(spans: list[list[int]], start: int):
    held = {second for begin, end in spans for second in range(max(begin, start), end)}
    assert count_held_seconds(spans, start) == len(held)


@given(SPANS, SECONDS)
def test_span_limit_never_reduces_held_time(spans: list[list[int]], start: int):
    kept: list[list[float]] = []
    for begin, end in spans:
        kept = add_hold_span(kept, to_datetime(begin), to_datetime(end))
    assert len(kept) <= MAX_HOLD_SPANS
    assert count_held_seconds(kept, start) >= count_held_seconds(spans, start)
    if len(spans) <= MAX_HOLD_SPANS:
        assert count_held_seconds(kept, start) == count_held_seconds(spans, start)


@pytest.mark.parametrize("value", [None, [], {}, 7, [["a", 1]], [[1]], [[None, 2]], "no list"])
def test_malformed_spans_are_ignored(value: object):
    assert stored_json.read_spans(value) == []
