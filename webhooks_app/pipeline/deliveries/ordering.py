"""Ordering groups: deliveries with the same endpoint and `lane` column, which are sent in `position` order.

A lease claims the oldest rows of a group, and one request slot sends them in sequence. A group is blocked
while its first row, the head, is in flight or waits for a retry. The due rows behind the head are then
descheduled, which means that their `due_at` is set to NULL. Otherwise, those rows would fill the results of
each query and hide the due rows of other groups, and the periodic sweep would find them repeatedly.

A FIFO endpoint has a single group, whose `lane` is "". Its rows are not descheduled while the head is in
flight, because they will be sent shortly. The exception is a FIFO endpoint that still has other groups from
an earlier ordering mode.

The head of a group, its pending row with the lowest position, always has a `due_at`.

Fan-out takes its positions from a counter that all endpoints share. The counter stays locked until the
fan-out commits, so positions increase in commit order. A database sequence would not guarantee that, because
the transaction with the lower number can commit later.

A replay can run in a long transaction of the project, so it must not lock the counter. Each fan-out therefore
leaves a gap before its positions. A replay only reads the counter, and uses the second half of the gap that
the next fan-out will leave. Its deliveries then follow all earlier ones and precede all later ones. Replays
of one endpoint cannot collide, because each holds the lock on the endpoint's state row.

After the commit, the replay advances the counter past its own positions, so that the many batches of a large
recovery do not fill the gap.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, Final, Protocol

from django.db import transaction
from django.db.models import BigIntegerField

from ...core.matching.ordering import ordering_owner
from ...core.matching.subscriptions import get_ordering_group
from ...db.locks import add_to_lock_value, read_lock_value
from ...db.transactions import Tx, run_transaction
from ...models import Delivery

# An ordering group: the endpoint ID and the value of the `lane` column.
type Lane = tuple[int, str]

FIFO_LANE = ""

MAX_GROUP_SIZE = 50
MAX_DESCHEDULED_PER_LEASE = 500

POSITION_COUNTER: Final = "position"
# At 300 fan-outs per second, the counter lasts for more than 400 years.
POSITION_GAP: Final = 1 << 20

_IS_ORDERED = "state = 'pending' AND lane IS NOT NULL"
_IS_IN_GROUP = f"endpoint_id = %(endpoint)s AND lane = %(lane)s AND {_IS_ORDERED}"
_READ_HEADS = f"""
    SELECT
        {{columns}},
        lane,
        COALESCE(due_at > %(now)s, FALSE) AS is_due_later,
        COALESCE(lease_until >= %(now)s, FALSE) AS is_leased
    FROM webhooks_app_delivery
    WHERE {_IS_IN_GROUP}
    ORDER BY position
    LIMIT %(limit)s
"""
_READ_HEAD_DUE_TIMES = f"""
    SELECT id, endpoint_id, due_at
    FROM webhooks_app_delivery
    WHERE {_IS_IN_GROUP}
    ORDER BY position
    LIMIT %(limit)s
"""
_READ_LAST_POSITION = f"""
    SELECT position
    FROM webhooks_app_delivery
    WHERE {_IS_IN_GROUP}
    ORDER BY position DESC
    LIMIT 1
"""
# A group's leased rows are its first ones, so this reads only one row more than it returns.
_READ_LEASED = f"""
    SELECT id, lane
    FROM webhooks_app_delivery
    WHERE {_IS_IN_GROUP}
        AND position < COALESCE(
            (
                SELECT position
                FROM webhooks_app_delivery
                WHERE {_IS_IN_GROUP}
                    AND lease_until IS NULL
                ORDER BY position
                LIMIT 1
            ),
            {BigIntegerField.MAX_BIGINT}
        )
    ORDER BY position
"""
# This scans the due rows instead of the group, which can have millions of descheduled rows. It includes rows
# with an expired lease, because they hide other rows too.
_READ_DUE_ROWS = f"""
    SELECT id, endpoint_id, lane
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND priority = {Delivery.Priority.ORDERED}
        AND state = 'pending'
        AND due_at <= %(now)s
        AND (lease_until IS NULL OR lease_until < %(now)s)
    ORDER BY due_at, id
    LIMIT %(limit)s
"""
_FIND_OTHER_GROUP = f"""
    SELECT endpoint_id
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND lane > ''
        AND {_IS_ORDERED}
    ORDER BY lane
    LIMIT 1
"""
_ENDPOINT_KEY = {"endpoint": "bigint"}
_GROUP_KEY = {"endpoint": "bigint", "lane": "text"}


class OrderedEvent(Protocol):
    """The attributes of an event or an outbox entry that determine its ordering group."""

    @property
    def tenant_id(self) -> str | None: ...
    @property
    def owner_kind(self) -> str | None: ...
    @property
    def owner_id(self) -> str | None: ...
    @property
    def subject(self) -> str | None: ...
    @property
    def environment(self) -> str: ...


def get_lane(ordering: str, event: OrderedEvent | None) -> str | None:
    """Return the key of an event's ordering group under this ordering mode, or None if it is unordered.

    Pass None for an operational event, which has neither a sequence owner nor a subject.
    """
    if event is None:
        return get_ordering_group(ordering, tenant_id=None, owner_kind=None, owner_id=None)
    kind, owner_id = ordering_owner(event.owner_kind, event.owner_id, event.subject, event.environment)
    return get_ordering_group(ordering, tenant_id=event.tenant_id, owner_kind=kind, owner_id=owner_id)


@dataclass(frozen=True, slots=True)
class OrderedRow:
    """A pending row of an ordering group.

    Attributes:
        columns: the values of the requested columns.
        is_due_later: the row is not due yet.
        is_leased: the row is in flight.
    """

    columns: tuple[Any, ...]
    is_due_later: bool
    is_leased: bool


def read_heads(
    tx: Tx, lanes: Sequence[Lane], columns: str, now: datetime, *, limit: int
) -> dict[Lane, list[OrderedRow]]:
    """Read at most `limit` of the oldest rows of each group. `columns` must start with id and endpoint_id."""
    heads: dict[Lane, list[OrderedRow]] = {}
    rows = tx.query_for_each(
        _READ_HEADS.format(columns=columns), {"now": now, "limit": limit}, (_GROUP_KEY, lanes)
    )
    for delivery_id, endpoint_id, *others, lane, is_due_later, is_leased in rows:
        row = OrderedRow((delivery_id, endpoint_id, *others), bool(is_due_later), bool(is_leased))
        heads.setdefault((endpoint_id, lane), []).append(row)
    return heads


def read_leased_ids(tx: Tx, lanes: Collection[Lane]) -> list[list[int]]:
    """Return the IDs of the leased rows in each of these groups of one endpoint. The lease may be expired."""
    groups: dict[str, list[int]] = {}
    for delivery_id, lane in tx.query_for_each(_READ_LEASED, {}, (_GROUP_KEY, sorted(lanes))):
        groups.setdefault(lane, []).append(delivery_id)
    return list(groups.values())


def reserve_positions(tx: Tx, count: int) -> int:
    """Reserve `count` consecutive positions and return the first. This locks the counter."""
    return add_to_lock_value(tx, POSITION_COUNTER, POSITION_GAP + count) - count + 1


def take_gap_positions(tx: Tx, lanes: Collection[Lane], count: int) -> int:
    """Return the first of `count` consecutive positions at the end of one endpoint's ordering groups.

    The caller holds the lock on the endpoint's state row. No other lock is taken.
    """
    middle_of_gap = read_lock_value(tx, POSITION_COUNTER) + POSITION_GAP // 2
    transaction.on_commit(partial(_advance_counter, tx.alias, count), using=tx.alias, robust=True)
    return max(middle_of_gap, _read_last_position(tx, lanes)) + 1


def _advance_counter(delivery_alias: str, count: int) -> None:
    run_transaction(delivery_alias, partial(reserve_positions, count=count), durable=False, skip_locked=True)


def _read_last_position(tx: Tx, lanes: Collection[Lane]) -> int:
    """Return the highest position of any pending row in these groups, or 0 if they are empty."""
    rows = tx.query_for_each(_READ_LAST_POSITION, {}, (_GROUP_KEY, sorted(lanes)))
    return max((int(position) for (position,) in rows), default=0)


def deschedule_blocked(
    tx: Tx, blocked: Mapping[Lane, OrderedRow], now: datetime
) -> tuple[set[int], set[int]]:
    """Deschedule the due rows of blocked groups. `blocked` maps each group to the row that blocks it.

    Return the IDs of the descheduled deliveries and of the endpoints that have more due rows.
    """
    sending_fifo_lanes = {
        (endpoint_id, lane)
        for (endpoint_id, lane), row in blocked.items()
        if lane == FIFO_LANE and row.is_leased
    }
    keys = [(endpoint_id,) for endpoint_id, _ in sorted(sending_fifo_lanes)]
    ids_with_other_lanes = {key for (key,) in tx.query_for_each(_FIND_OTHER_GROUP, {}, (_ENDPOINT_KEY, keys))}
    lanes_to_deschedule = {
        (endpoint_id, lane)
        for endpoint_id, lane in blocked
        if (endpoint_id, lane) not in sending_fifo_lanes or endpoint_id in ids_with_other_lanes
    }
    endpoint_ids = sorted({endpoint_id for endpoint_id, _ in lanes_to_deschedule})
    # Deschedule at least as many rows as a lease reads, or the next lease would read them again.
    limit = max(MAX_GROUP_SIZE, MAX_DESCHEDULED_PER_LEASE // max(1, len(endpoint_ids)))
    keys = [(endpoint_id,) for endpoint_id in endpoint_ids]
    due_rows = tx.query_for_each(_READ_DUE_ROWS, {"now": now, "limit": limit}, (_ENDPOINT_KEY, keys))
    to_deschedule = {
        delivery_id: endpoint_id
        for delivery_id, endpoint_id, lane in due_rows
        if (endpoint_id, lane) in lanes_to_deschedule
    }
    if to_deschedule:
        tx.execute(
            "UPDATE webhooks_app_delivery SET due_at = NULL WHERE id IN %(ids)s", {"ids": to_deschedule}
        )
    due_counts = Counter(endpoint_id for _, endpoint_id, _ in due_rows)
    descheduled = Counter(to_deschedule.values())
    ids_with_more_rows = {
        key for key, count in due_counts.items() if count == limit or count > descheduled[key]
    }
    return set(to_deschedule), ids_with_more_rows


def schedule_group_heads(tx: Tx, lanes: Collection[Lane], now: datetime, *, limit: int = 1) -> set[int]:
    """Make the first rows of these groups due, after earlier rows were finished or moved.

    The caller holds the state row locks. `limit` is the number of rows to make due in each group. Pass more
    than 1 if the whole group is going to fail.

    Return the IDs of the endpoints at which a descheduled row became due.
    """
    rows = tx.query_for_each(_READ_HEAD_DUE_TIMES, {"limit": limit}, (_GROUP_KEY, sorted(set(lanes))))
    descheduled = {delivery_id: endpoint_id for delivery_id, endpoint_id, due_at in rows if due_at is None}
    if descheduled:
        tx.execute(
            "UPDATE webhooks_app_delivery SET due_at = %(now)s WHERE id IN %(ids)s",
            {"now": now, "ids": descheduled},
        )
    return set(descheduled.values())
