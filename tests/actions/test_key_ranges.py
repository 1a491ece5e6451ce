"""Key range scans return every row once and in order, however sparse the table is."""

from itertools import count
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.db import key_ranges
from webhooks_app.db.key_ranges import scan_key_ranges


def reader(keys: list[int], requested: list[tuple[int, int]]):
    def read(low: int, high: int, limit: int) -> list[int]:
        requested.append((low, high))
        return [key for key in sorted(keys) if low < key <= high][:limit]

    return read


@given(
    keys=st.sets(st.integers(1, 60_000), max_size=200),
    limit=st.integers(1, 50),
    last=st.integers(0, 60_000),
)
def test_every_row_is_returned_once_and_in_order(keys: set[int], limit: int, last: int) -> None:
    read = reader(sorted(keys), [])
    seen: list[int] = []
    after = 0
    while after < last:
        found = scan_key_ranges(read, int, after=after, last=last, limit=limit)
        assert found.cursor > after
        assert len(found.rows) <= limit
        seen += found.rows
        after = found.cursor
    assert seen == [key for key in sorted(keys) if key <= last]


def test_empty_ranges_grow_up_to_the_limit() -> None:
    calls: list[tuple[int, int]] = []
    scan_key_ranges(reader([], calls), int, after=0, last=10**6, limit=500)
    sizes = [high - low for low, high in calls]
    assert sizes[:4] == [
        key_ranges.INITIAL_RANGE_SIZE,
        *(key_ranges.INITIAL_RANGE_SIZE * 4**n for n in (1, 2, 3)),
    ]
    assert max(sizes) == key_ranges.MAX_RANGE_SIZE
    assert calls[-1][1] == 10**6


def test_costly_rows_are_read_in_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise one query could take many times the scan's timeout."""
    clock = count()
    monkeypatch.setattr(key_ranges, "SCAN_TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr(key_ranges, "time", SimpleNamespace(monotonic=lambda: next(clock) / 10))
    calls: list[tuple[int, int]] = []
    scan_key_ranges(reader([], calls), int, after=0, last=10**9, limit=500)
    assert {high - low for low, high in calls} == {key_ranges.INITIAL_RANGE_SIZE}


def test_scan_stops_at_its_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_ranges, "SCAN_TIMEOUT_SECONDS", -1.0)
    calls: list[tuple[int, int]] = []
    found = scan_key_ranges(reader([], calls), int, after=5, last=10**9, limit=500)
    assert (found.rows, len(calls)) == ([], 1)
    assert found.cursor == 5 + key_ranges.INITIAL_RANGE_SIZE
