"""Scan a table by ranges of its primary key, so that a search for rare rows takes a bounded time."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from django.db.models import QuerySet

# The number of primary keys that one query covers. The range grows by GROWTH_FACTOR while few rows match.
INITIAL_RANGE_SIZE = 4_096
MAX_RANGE_SIZE = 262_144
GROWTH_FACTOR = 4
SCAN_TIMEOUT_SECONDS = 0.5


@dataclass(frozen=True, slots=True)
class ScanResult[T]:
    """Rows in key order, and the key up to which the scan is complete."""

    rows: Sequence[T]
    cursor: int


def scan_key_ranges[T](
    read: Callable[[int, int, int], Sequence[T]],
    key: Callable[[T], int],
    *,
    after: int,
    last: int,
    limit: int,
    find_next: Callable[[int], int | None] = lambda after: after + 1,
) -> ScanResult[T]:
    """Collect up to `limit` rows with `after < key <= last`, scanning for about half a second at most.

    Args:
        read: Called as `read(low, high, limit)`. It returns rows with `low < key <= high` in key order.
        key: Returns a row's key.
        find_next: Returns the first key after its argument that can match, or None if none can. The scan
            jumps there when it starts, and after a range without matches.
    """
    rows: list[T] = []
    range_size = INITIAL_RANGE_SIZE
    deadline = time.monotonic() + SCAN_TIMEOUT_SECONDS
    found: Sequence[T] = ()
    while after < last and len(rows) < limit:
        if not found:
            next_key = find_next(after)
            if next_key is None or next_key > last:
                return ScanResult(rows, last)
            after = next_key - 1
        started = time.monotonic()
        high = min(after + range_size, last)
        remaining = limit - len(rows)
        found = read(after, high, remaining)
        rows += found
        after = key(found[-1]) if len(found) == remaining else high
        now = time.monotonic()
        if now > deadline:
            break
        # Widen the range only if the larger query is expected to finish before the deadline.
        if len(found) < remaining // GROWTH_FACTOR and now + GROWTH_FACTOR * (now - started) < deadline:
            range_size = min(range_size * GROWTH_FACTOR, MAX_RANGE_SIZE)
    return ScanResult(rows, after)


def find_next_key(rows: QuerySet[Any], after: int, column: str = "pk") -> int | None:
    """Return the lowest value above `after` of an indexed column, or None."""
    key: int | None = (
        rows.filter(**{f"{column}__gt": after}).order_by(column).values_list(column, flat=True).first()
    )
    return key
