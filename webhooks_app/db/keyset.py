"""Keyset pagination that limits how many rows a page query scans.

A *key* is a row's values for the ordering columns. Each page continues after the key of the previous page's
last row. Because the scan is limited, a page can be short or empty even though more rows follow.

In this module, an *owner* is a value that rows are grouped by, such as an endpoint ID or a tenant ID.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import groupby, starmap
from operator import attrgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import CharField, F, Lookup, Model, Q, QuerySet

from .dialect.postgresql import format_array_literal
from .transactions import open_cursor

# A row's values for the ordering columns. The last column is unique.
Key = Sequence[Any]
# A function that limits the scan for one page. It takes the key of the previous page's last row and the page
# size. It returns a condition that selects the rows to scan, and the lowest key to scan. The lowest key is
# None if the scan reaches the end of the list.
ScanLimiter = Callable[[Key | None, int], tuple[Q, Key | None]]

MAX_SCANNED_ROWS: Final = 2_000
# How long `skip_empty_pages()` keeps looking for a page that has rows.
MAX_SKIP_SECONDS: Final = 2.0


def skip_empty_pages(
    read: Callable[[Key | None], tuple[list[Any], Key | None]], last: Key | None
) -> tuple[list[Any], Key | None]:
    """Read pages until one has rows, the list ends or `MAX_SKIP_SECONDS` have passed.

    `read` takes the previous page's last key, and returns the rows and the key to continue from.
    """
    deadline = time.monotonic() + MAX_SKIP_SECONDS
    while True:
        rows, last = read(last)
        if rows or last is None or time.monotonic() >= deadline:
            return rows, last


def build_after_filter(keys: Sequence[str], last: Key) -> Q:
    """Return a condition for the rows after `last` in ascending order."""
    return _compare_keys(keys, last, "gt", "gt")


def build_range_filter(keys: Sequence[str], last: Key | None, lowest: Key | None) -> Q:
    """Return a condition for the rows after `last` in descending order, down to and including `lowest`."""
    after = Q() if last is None else _compare_keys(keys, last, "lt", "lt")
    return after if lowest is None else after & _compare_keys(keys, lowest, "gt", "gte")


def _compare_keys(columns: Sequence[str], key: Key, lookup: str, last_lookup: str) -> Q:
    """Return a condition that compares several columns with a key, in the way that tuples are compared.

    `last_lookup` applies to the last column, and `lookup` ("gt" or "lt") applies to the columns before it.
    The separate condition on the first column allows an index range scan.
    """
    (first_column, *other_columns), (value, *other_values) = columns, key
    if not other_columns:
        return Q(**{f"{first_column}__{last_lookup}": value})
    is_beyond_key = Q(**{f"{first_column}__{lookup}": value}) | _compare_keys(
        other_columns, other_values, lookup, last_lookup
    )
    # Appending "e" turns "gt" into "gte" and "lt" into "lte".
    return Q(**{f"{first_column}__{lookup}e": value}) & is_beyond_key


# The owner is compared with a range, and the rows are ordered by both columns. This forces the planner to use
# the (owner, key) index. With an equality condition, the planner may scan the rows of all owners backward,
# which is slow if this owner has no recent rows. The range has only one upper bound, because PostgreSQL would
# start the scan at the wider of two, and would expect so few rows that it might read and sort them all.
_LIST_NEWEST_ROWS = """
    SELECT t.{owner}, t.id, t.{key}
    FROM {table} AS t
    WHERE t.{owner} >= %(owner)s
        AND {upper_bound}
        AND {only}
    ORDER BY t.{owner} DESC, t.{key} DESC
    LIMIT %(count)s
"""


class _OwnedRow(NamedTuple):
    owner: Any
    pk: Any
    sort_key: Any


def fetch_newest_per_owner(
    model: type[Model],
    owners: Mapping[str, Collection[Any]],
    *,
    key: str,
    last: Any,
    count: int,
    only: str = "",
) -> tuple[list[tuple[Any, Any]], Any]:
    """Fetch up to `count` of the newest rows for each owner.

    Args:
        owners: Maps each owner column to its allowed values. An index on (column, key) must exist.
        key: The column that orders rows by age.
        last: The inclusive upper bound for `key`, or None for no bound.
        only: An extra SQL condition on the alias `t`, written exactly as in the partial index.

    Returns:
        A list of (value of `key`, primary key) pairs, newest first, and the value of `key` at which the list
            ends. Older rows can exist below that value. The value is None if there are no older rows.
    """
    rows_per_owner: list[list[_OwnedRow]] = []
    with open_cursor() as tx:
        for owner_column, owner_ids in owners.items():
            before_last = f"(t.{owner_column}, t.{key}) <= (%(owner)s, %(last)s)"
            query = _LIST_NEWEST_ROWS.format(
                table=model._meta.db_table,
                owner=owner_column,
                key=key,
                upper_bound=f"t.{owner_column} <= %(owner)s" if last is None else before_last,
                only=only or "TRUE",
            )
            column_type = "text" if isinstance(model._meta.get_field(owner_column), CharField) else "bigint"
            keys = [(owner_id,) for owner_id in dict.fromkeys(owner_ids)]
            found = tx.query_for_each(query, {"last": last, "count": count}, ({"owner": column_type}, keys))
            rows_per_owner += [
                list(group) for _, group in groupby(starmap(_OwnedRow, found), attrgetter("owner"))
            ]
    # An owner that returned `count` rows may have older rows that were not fetched. The merged list is
    # complete only down to the newest point at which such an owner was cut off.
    lowest = max((rows[-1].sort_key for rows in rows_per_owner if len(rows) == count), default=None)
    # The set removes duplicates, because a row can match two owners.
    pairs = {(row.sort_key, row.pk) for rows in rows_per_owner for row in rows}
    return sorted((pair for pair in pairs if lowest is None or pair[0] >= lowest), reverse=True), lowest


class InArray(Lookup):
    """An `IN` lookup that sends one array parameter to PostgreSQL instead of one parameter per value."""

    prepare_rhs = False
    lookup_name = "among"

    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, tuple[Any, ...]]:
        """Return the condition and its parameters."""
        column, params = self.process_lhs(compiler, connection)
        values = list(self.rhs)
        if connection.vendor == "postgresql":
            # The driver takes several times as long to format a list. The literal gets the column's type.
            item_type = "bigint" if set(map(type, values)) == {int} else "text"
            return f"{column} = ANY(%s)", (*params, format_array_literal(item_type, values))
        return f"{column} IN ({', '.join(['%s'] * len(values)) or 'NULL'})", (*params, *values)


def limit_scan(queryset: QuerySet[Any], *keys: str) -> ScanLimiter:
    """Limit each page to scanning `MAX_SCANNED_ROWS` rows of `queryset`, which needs an index on `keys`."""

    def bound_scan(last: Key | None, limit: int) -> tuple[Q, Key | None]:
        remaining = queryset.filter(build_range_filter(keys, last, None)).order_by(
            *(f"-{key}" for key in keys)
        )
        return Q(), next(iter(remaining.values_list(*keys)[MAX_SCANNED_ROWS : MAX_SCANNED_ROWS + 1]), None)

    return bound_scan


def find_previous_key(rows: QuerySet[Any], before: Any) -> Any:
    """Return the rows' highest primary key below `before`, or None. `before=None` sets no bound."""
    earlier = rows if before is None else rows.filter(pk__lt=before)
    return earlier.order_by("-pk").values_list("pk", flat=True).first()


def skip_other_periods(
    limiter: ScanLimiter,
    find_previous: Callable[[Any], Any],
    *keys: str,
    has_until: bool,
    in_period: QuerySet[Any] | None = None,
) -> ScanLimiter:
    """Make a scan jump over the rows that lie outside a list's period.

    Args:
        find_previous: Takes a value of the first key, or None for the start of the list. It returns the
            value at which the next row of the period can be, or None if no such row follows.
        has_until: Whether the period has an end, so that the first page should jump too.
        in_period: The period's rows, if `find_previous` can be slow. It is not called while they fill a page.
    """

    def build_key_before(value: Any) -> Key:
        # A second column of 0 is below every row that has the same first column.
        return [UUID(int=value.int + 1) if isinstance(value, UUID) else value + 1, 0][: len(keys)]

    def bound_scan(last: Key | None, limit: int) -> tuple[Q, Key | None]:
        if last is None and has_until:
            if (first := find_previous(None)) is None:
                return Q(pk__in=()), None
            last = build_key_before(first)
        listed, lowest = limiter(last, limit)
        condition = listed & build_range_filter(keys, last, lowest)
        # If the limiter lists the rows, their range can also contain many rows of other owners.
        scanned = listed or condition
        if lowest and in_period is not None and in_period.filter(scanned)[limit : limit + 1].exists():
            return condition, lowest
        if lowest is None or (following := find_previous(lowest[0])) is None:
            return condition, None
        return condition, lowest if following == lowest[0] else build_key_before(following)

    return bound_scan


def _is_after_cursor(pair: tuple[Any, Any], cursor: tuple[Any, Any]) -> bool:
    """Return whether a row comes after the cursor in descending order.

    `pair` and `cursor` each hold the first ordering column and the primary key. The cursor has no primary key
    if the first column is already unique.
    """
    return pair[0] != cursor[0] if cursor[1] is None else pair < cursor


def limit_scan_per_owner(
    model: type[Model],
    owners: Mapping[str, Collection[Any]],
    *keys: str,
    is_filtered: bool,
    only: str = "",
) -> ScanLimiter:
    """Limit each page to scanning the newest rows of each owner, ordered by the first key.

    If `is_filtered` is true, more rows are scanned because the filters may exclude most of them. See
    `fetch_newest_per_owner` for the other arguments.
    """
    field: Any = model._meta.get_field(keys[0])

    def bound_scan(last: Key | None, limit: int) -> tuple[Q, Key | None]:
        # Fetch one extra row to detect a next page, and another because the cursor's row is returned again.
        count = limit + 1 + (last is not None)
        if is_filtered:
            count += max(0, MAX_SCANNED_ROWS // max(1, sum(map(len, owners.values()))) - limit)
        upper_bound = None if last is None else field.to_python(last[0])
        pairs, lowest = fetch_newest_per_owner(
            model, owners, key=keys[0], last=upper_bound, count=count, only=only
        )
        lowest_key = None if lowest is None else (lowest, 0)
        # Without filters, it is enough to scan one page of rows after the cursor. The page is shorter if the
        # caller is not allowed to see some of those rows.
        if not is_filtered:
            cursor = None if last is None else (upper_bound, last[1] if len(last) > 1 else None)
            pairs = [
                (key, pk)
                for key, pk in pairs
                if cursor is None or _is_after_cursor((field.to_python(key), pk), cursor)
            ]
            if len(pairs) > limit + 1:
                pairs, lowest_key = pairs[: limit + 1], pairs[limit]
        condition = Q(InArray(F("pk"), [pk for _, pk in pairs]))
        return condition, None if lowest_key is None else lowest_key[: len(keys)]

    return bound_scan
