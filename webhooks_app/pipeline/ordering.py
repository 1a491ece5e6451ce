"""Ordering groups: deliveries with the same endpoint and `lane` column, which are sent in `position` order.

A lease claims the oldest rows of a group, and one request slot sends them in sequence. A group is blocked
while its first row is in flight or waits for a retry. Due rows behind it are then descheduled by setting
`due_at` to NULL. Otherwise they would hide the due rows of other groups, and the periodic sweep would find
them repeatedly.

A FIFO endpoint has the single group "". Its rows are not descheduled behind a request in flight, because
they will be sent shortly, unless other groups remain from an earlier ordering mode.

Invariant: the pending row with the lowest position in each group has a `due_at`.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypeAlias

from ..db.dialect import format_array_literal
from ..db.transactions import Tx

Lane: TypeAlias = tuple[int, str]

FIFO_LANE = ""

MAX_GROUP_SIZE = 50
MAX_DESCHEDULED_PER_LEASE = 500

_ORDER = "state = 'pending' AND lane IS NOT NULL"
_HEADS = """SELECT {columns}, lane, COALESCE(due_at > %s, FALSE), COALESCE(lease_until >= %s, FALSE)
FROM webhooks_app_delivery WHERE endpoint_id = {endpoint} AND lane = {lane} AND {order}
ORDER BY position LIMIT %s"""
# This scans the due rows instead of the group, which can have millions of descheduled rows. It includes rows
# with an expired lease, because they hide other rows too.
_DUE = """SELECT id, endpoint_id, lane FROM webhooks_app_delivery WHERE endpoint_id = {endpoint}
AND priority = 3 AND state = 'pending' AND due_at <= %s AND (lease_until IS NULL OR lease_until < %s)
ORDER BY due_at, id LIMIT %s"""
_OTHER_LANES = """SELECT endpoint_id FROM webhooks_app_delivery WHERE endpoint_id = {endpoint} AND lane > ''
AND {order} ORDER BY lane LIMIT 1"""
_FIRST = """SELECT id, endpoint_id, due_at FROM webhooks_app_delivery WHERE endpoint_id = {endpoint}
AND lane = {lane} AND {order} ORDER BY position LIMIT %s"""
_LATERAL = "SELECT d.* FROM unnest({arrays}) AS q({names}) CROSS JOIN LATERAL ({query}) d"
_NAMES = ("endpoint", "lane")
_KINDS = ("bigint", "text")


@dataclass(frozen=True, slots=True)
class OrderedRow:
    """A pending row of an ordering group: the requested columns, and what blocks it."""

    columns: tuple[Any, ...]
    is_later: bool
    is_leased: bool


def read_heads(
    tx: Tx, lanes: Sequence[Lane], columns: str, now: datetime, *, limit: int
) -> dict[Lane, list[OrderedRow]]:
    """Read at most `limit` of the oldest rows of each group. `columns` must start with id and endpoint_id."""
    timestamp = tx.dialect.adapt_datetime(now)
    heads: dict[Lane, list[OrderedRow]] = {}
    query = _HEADS.replace("{columns}", columns)
    for row in _query_each(tx, query, lanes, before=(timestamp, timestamp), after=(limit,)):
        delivery_id, endpoint_id, *others, lane, is_later, is_leased = row
        each = OrderedRow((delivery_id, endpoint_id, *others), bool(is_later), bool(is_leased))
        heads.setdefault((endpoint_id, lane), []).append(each)
    return heads


def deschedule_blocked(
    tx: Tx, blocked: Mapping[Lane, OrderedRow], now: datetime
) -> tuple[set[int], set[int]]:
    """Deschedule the due rows of blocked groups. `blocked` maps each group to the row that blocks it.

    Return the IDs of the descheduled deliveries and of the endpoints that have more due rows.
    """
    busy = {(key, lane) for (key, lane), row in blocked.items() if lane == FIFO_LANE and row.is_leased}
    mixed = {
        key for (key,) in _query_each(tx, _OTHER_LANES, [(endpoint_id,) for endpoint_id, _ in sorted(busy)])
    }
    hiding = {(key, lane) for key, lane in blocked if (key, lane) not in busy or key in mixed}
    endpoints = sorted({endpoint_id for endpoint_id, _ in hiding})
    # Deschedule at least as many rows as a lease reads, or the next lease would read them again.
    limit = max(MAX_GROUP_SIZE, MAX_DESCHEDULED_PER_LEASE // max(1, len(endpoints)))
    timestamp = tx.dialect.adapt_datetime(now)
    due = _query_each(tx, _DUE, [(each,) for each in endpoints], after=(timestamp, timestamp, limit))
    to_deschedule = {delivery_id: key for delivery_id, key, lane in due if (key, lane) in hiding}
    if to_deschedule:
        condition, values = tx.dialect.in_condition("id", sorted(to_deschedule))
        tx.execute(f"UPDATE webhooks_app_delivery SET due_at = NULL WHERE {condition}", values)
    due_counts, descheduled = Counter(key for _, key, _ in due), Counter(to_deschedule.values())
    more = {each for each in endpoints if due_counts[each] == limit or due_counts[each] > descheduled[each]}
    return set(to_deschedule), more


def schedule_group_heads(tx: Tx, lanes: Collection[Lane], now: datetime, *, limit: int = 1) -> set[int]:
    """Make the first rows of these groups due, after earlier rows were finished or moved.

    The caller holds the state row locks. `limit` is the number of rows per group, and is more than 1 if the
    whole group is going to fail. Return the IDs of the endpoints that now have a due row.
    """
    rows = _query_each(tx, _FIRST, sorted(set(lanes)), after=(limit,))
    descheduled = {delivery_id: endpoint_id for delivery_id, endpoint_id, due_at in rows if due_at is None}
    if descheduled:
        condition, values = tx.dialect.in_condition("id", sorted(descheduled))
        tx.execute(
            f"UPDATE webhooks_app_delivery SET due_at = %s WHERE {condition}",
            [tx.dialect.adapt_datetime(now), *values],
        )
    return set(descheduled.values())


def _query_each(
    tx: Tx,
    query: str,
    keys: Sequence[tuple[Any, ...]],
    *,
    before: tuple[Any, ...] = (),
    after: tuple[Any, ...] = (),
) -> list[tuple[Any, ...]]:
    """Run a query for each key, in one statement if the database supports lateral joins.

    The query's parameters are `before`, then the key (an endpoint ID and optionally an ordering group),
    then `after`.
    """
    if not keys:
        return []
    width = len(keys[0])
    if tx.dialect.supports_batch_queries:
        subquery = query.format(endpoint="q.endpoint", lane="q.lane", order=_ORDER)
        arrays = ", ".join(f"%s::{kind}[]" for kind in _KINDS[:width])
        statement = _LATERAL.format(arrays=arrays, names=", ".join(_NAMES[:width]), query=subquery)
        columns = zip(_KINDS, zip(*keys, strict=True), strict=False)
        tx.execute(
            statement, [*(format_array_literal(kind, column) for kind, column in columns), *before, *after]
        )
        return tx.fetchall()
    statement = query.format(endpoint="%s", lane="%s", order=_ORDER)
    rows: list[tuple[Any, ...]] = []
    for lane in keys:
        tx.execute(statement, [*before, *lane, *after])
        rows += tx.fetchall()
    return rows
