"""Find the primary keys of a period in a table that has no index on its times.

Keys rise in the order in which rows are inserted, so a binary search finds the keys that were assigned at a
given time. Rows whose own times differ from the time of their insertion can lie outside these keys. The
caller must find them in another way, as `actions.deliveries.period_keys` does.
"""

from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from django.db import connections
from django.db.models import F, Max, Min, Model, Q, QuerySet

from ..models import AuditEntry, Delivery, Event, OutboxEntry
from .keyset import InArray
from .transactions import open_cursor

# A row's time is read from the clock before the row gets its key. This margin covers slow transactions, the
# differences between the databases' clocks, and twice `models.out_of_order.MAX_LAG_SECONDS`.
MAX_DISORDER: Final = timedelta(minutes=10)
# Each step of the search takes the latest time of this many keys, so that one late row cannot mislead it.
SAMPLE_SIZE: Final = 16
MAX_LISTED_KEYS: Final = 5_000
_EARLIEST: Final = datetime(1970, 1, 1, tzinfo=UTC)
_LATEST: Final = datetime(3000, 1, 1, tzinfo=UTC)


class _InsertionTime(NamedTuple):
    """SQL for the times between which a row was inserted. Either is NULL if it is unknown."""

    earliest: str
    latest: str


def _between_recording_and(column: str) -> _InsertionTime:
    return _InsertionTime(f"CASE WHEN recorded_at < {column} THEN recorded_at ELSE {column} END", column)


_INSERTION_TIMES: Final[dict[type[Model], _InsertionTime]] = {
    AuditEntry: _InsertionTime("created_at", "created_at"),
    Delivery: _InsertionTime("created_at", "created_at"),
    Event: _between_recording_and("fanned_out_at"),
    OutboxEntry: _between_recording_and("dispatched_at"),
}
# The result is `low`, and the first existing key after the sample that follows it. Each step halves `size`,
# and advances `low` if the rows in the middle are older than the time.
_SEARCH_KEYS: Final = """
    WITH RECURSIVE step(low, size) AS (
        SELECT
            (SELECT min(id) FROM {table}) - 1,
            (SELECT max(id) FROM {table}) - (SELECT min(id) FROM {table}) + 1
        UNION ALL
        SELECT
            CASE
                WHEN (
                    SELECT max(sample.at)
                    FROM (
                        SELECT {time} AS at
                        FROM {table}
                        WHERE id >= low + size / 2
                        ORDER BY id
                        LIMIT {count}
                    ) AS sample
                ) < %(time)s
                THEN low + size / 2
                ELSE low
            END,
            size - size / 2
        FROM step
        WHERE size > {count}
    )
    SELECT
        low,
        (
            SELECT id
            FROM {table}
            WHERE id >= low + size
                AND {time} >= %(time)s
            ORDER BY id
            LIMIT 1
        )
    FROM step
    ORDER BY size
    LIMIT 1
"""


class KeyRange(NamedTuple):
    """The keys with `after < key <= last`. `last` is None if there is no upper bound."""

    after: int = 0
    last: int | None = None

    def build_filter(self, column: str = "pk") -> Q:
        """Return a filter for the rows whose `column` is in the range."""
        upper_bound = Q() if self.last is None else Q(**{f"{column}__lte": self.last})
        return Q(**{f"{column}__gt": self.after}) & upper_bound


def find_key_range(
    alias: str, model: type[Model], since: datetime | None, until: datetime | None
) -> KeyRange:
    """Return a range that contains the keys of all rows that were inserted in a period, and a few more.

    On MySQL, which would not use an index for the search, the range contains all keys.
    """
    if connections[alias].vendor == "mysql":
        return KeyRange()
    times = _INSERTION_TIMES[model]
    after = _search(alias, model, times.latest, clamp_time(since) - MAX_DISORDER)[0] if since else None
    last = _search(alias, model, times.earliest, clamp_time(until) + MAX_DISORDER)[1] if until else None
    return KeyRange(after or 0, last)


def clamp_time(time: datetime) -> datetime:
    """Limit a time, so that adding the margin cannot overflow."""
    return min(max(time, _EARLIEST), _LATEST)


def _search(alias: str, model: type[Model], time_sql: str, time: datetime) -> tuple[int | None, int | None]:
    with open_cursor(alias) as tx:
        sql = _SEARCH_KEYS.format(table=model._meta.db_table, time=time_sql, count=SAMPLE_SIZE)
        tx.execute(sql, {"time": time})
        older_key, newer_key = tx.fetchone()
    return older_key, newer_key


class KeyBounds(NamedTuple):
    """The lowest and the highest key of some rows. Both are inclusive."""

    low: int
    high: int


def find_key_bounds(rows: QuerySet[Any], column: str = "pk") -> KeyBounds | None:
    """Return the lowest and the highest value of a column among rare rows, or None if there are no rows."""
    # Without the addition, the planner may follow the column's index through all other rows.
    bounds = rows.aggregate(low=Min(F(column) + 0), high=Max(F(column) + 0))
    return None if bounds["low"] is None else KeyBounds(**bounds)


def build_key_filter(column: str, rows: QuerySet[Any], source_column: str = "pk") -> Q:
    """Return a filter that `column` passes if it equals `source_column` in one of the rows.

    Unlike a subquery, the filter can use an index when it is combined with OR. If there are many rows, it
    also passes the values between theirs.
    """
    keys = list(rows.order_by().values_list(source_column, flat=True)[: MAX_LISTED_KEYS + 1])
    if len(keys) > MAX_LISTED_KEYS and (bounds := find_key_bounds(rows, source_column)):
        return KeyRange(bounds.low - 1, bounds.high).build_filter(column)
    return Q(InArray(F(column), keys)) if keys else Q(pk__in=())
