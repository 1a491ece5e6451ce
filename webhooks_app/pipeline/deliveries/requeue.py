"""Queue deliveries for replays and retries.

The functions reopen finished deliveries, reschedule pending deliveries and create missing deliveries. The
caller holds the lock on the endpoint's state row. See `ordering` for ordering groups (the `lane` column) and
descheduled deliveries.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from ...core.matching.ordering import get_turn
from ...core.states import SUPERSEDED, UNSUBSCRIBED
from ...db.dialect import get_column_types
from ...db.transactions import Tx
from ...models import Delivery, Event
from ...models.delivery import BULK, DELAYED, INITIAL_COLUMNS, INITIAL_VALUES, KEEP_FAILURE_TIME, ORDERED
from ..delays.waiting import delay_requeued
from ..scheduling.poll_times import mark_endpoints_due
from .ordering import get_lane, schedule_group_heads, take_gap_positions


@dataclass(frozen=True, slots=True)
class QueueItem:
    """An event to queue at an endpoint, with its ordering group and its finished delivery, if it has one."""

    event_id: int
    delivery_id: int | None
    lane: str | None
    occurred_at: datetime
    expires_at: datetime | None
    deliver_at: datetime | None = None
    tenant_id: str | None = None

    @classmethod
    def from_event(cls, event: Event, ordering: str, delivery_id: int | None) -> QueueItem:
        """Build the item for an event at an endpoint with this ordering mode."""
        lane = get_lane(ordering, event)
        return cls(
            event.pk,
            delivery_id,
            lane,
            event.occurred_at,
            event.expires_at,
            event.deliver_at,
            event.tenant_id,
        )


@dataclass(frozen=True, slots=True)
class PendingDelivery:
    """A pending delivery whose retry schedule is to be restarted."""

    delivery_id: int
    lane: str | None


def queue(
    tx: Tx,
    endpoint_id: int,
    items: Sequence[QueueItem],
    *,
    priority: int,
    now: datetime,
    include_delivered: bool = False,
) -> int:
    """Make the events due at the endpoint, in the order of `items`, and return how many were queued.

    Finished deliveries are reopened unless they are in flight. Successful deliveries are reopened only with
    `include_delivered`. An event is skipped if another transaction has created its delivery meanwhile.
    Ordered deliveries get the ORDERED priority instead of `priority`. A delayed event still waits for its
    time, and debouncing applies again.

    The retry schedule restarts even for a pending delivery, which could otherwise be exhausted by the first
    failure after its replay.
    """
    if not items:
        return 0
    mark_endpoints_due(tx, [endpoint_id], now)
    # Only deliveries in an ordering group need a position.
    ordered_ids = [item.event_id for item in items if item.lane is not None]
    lanes = {(endpoint_id, item.lane) for item in items if item.lane is not None}
    first_position = take_gap_positions(tx, lanes, len(ordered_ids)) if lanes else 0
    positions = {event_id: position for position, event_id in enumerate(ordered_ids, first_position)}
    queued = _reopen(tx, items, positions, priority=priority, now=now, include_delivered=include_delivered)
    queued += _create(tx, endpoint_id, items, positions, priority=priority, now=now)
    delay_requeued(tx, endpoint_id, queued, now)
    schedule_group_heads(tx, lanes, now)
    return len(queued)


def ensure_deliveries(tx: Tx, endpoint_id: int, items: Sequence[QueueItem], now: datetime) -> list[int]:
    """Create the missing deliveries and return the IDs of all. The caller must finish the new ones."""
    existing_ids = [item.delivery_id for item in items if item.delivery_id is not None]
    return existing_ids + _create(tx, endpoint_id, items, {}, priority=BULK, now=now)


_REOPEN_COLUMN_TYPES: Final = {
    "delivery_id": "bigint",
    "new_position": "bigint",
    "new_lane": "text",
    "new_priority": "int",
}
# The condition repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
_REOPEN_DELIVERIES: Final = f"""
    UPDATE webhooks_app_delivery
    SET {KEEP_FAILURE_TIME},
        state = 'pending',
        lane = v.new_lane,
        position = v.new_position,
        priority = v.new_priority,
        due_at = %(now)s,
        started_at = %(now)s,
        batch = NULL,
        max_offer_size = NULL,
        finished_at = NULL,
        step = 0,
        deferrals = 0,
        lapses = 0,
        lease_token = NULL,
        lease_until = NULL,
        last_error = CASE WHEN last_error IN ('{SUPERSEDED}', '{UNSUBSCRIBED}') THEN '' ELSE last_error END
    FROM %(rows)s
    WHERE id = v.delivery_id
        AND id IN %(ids)s
        AND state <> 'pending'
        AND {{condition}}
        AND (lease_until IS NULL OR lease_until < %(now)s)
    RETURNING id
"""


def _reopen(
    tx: Tx,
    items: Sequence[QueueItem],
    positions: Mapping[int, int],
    *,
    priority: int,
    now: datetime,
    include_delivered: bool,
) -> list[int]:
    # Lock the rows in primary key order.
    values = sorted(
        (item.delivery_id, positions.get(item.event_id, 0), item.lane, _get_priority(item.lane, priority))
        for item in items
        if item.delivery_id is not None
    )
    if not values:
        return []
    tx.execute(
        _REOPEN_DELIVERIES.format(condition="TRUE" if include_delivered else "state <> 'delivered'"),
        {
            "now": now,
            "rows": tx.dialect.values_table(_REOPEN_COLUMN_TYPES, values),
            "ids": [delivery_id for delivery_id, *_ in values],
        },
    )
    return [delivery_id for (delivery_id,) in tx.fetchall()]


_INSERT_COLUMN_TYPES: Final = get_column_types(
    Delivery, "endpoint_id, event_id, position, lane, priority, occurred_at, expires_at, delayed_until, turn"
)
# As in fan-out, only an endpoint that serves several tenants gets a `turn`, which costs an index entry.
# `WHERE TRUE` keeps SQLite from reading ON CONFLICT as a join condition.
_CREATE_DELIVERIES: Final = f"""
    INSERT INTO webhooks_app_delivery (
        endpoint_id,
        event_id,
        position,
        lane,
        priority,
        occurred_at,
        expires_at,
        delayed_until,
        turn,
        due_at,
        started_at,
        {INITIAL_COLUMNS}
    )
    SELECT
        endpoint_id,
        event_id,
        position,
        lane,
        priority,
        occurred_at,
        expires_at,
        delayed_until,
        CASE
            WHEN (SELECT e.tenant_id IS NULL FROM webhooks_app_endpoint e WHERE e.id = %(endpoint)s) THEN turn
        END AS turn,
        %(now)s AS due_at,
        %(now)s AS started_at,
        {INITIAL_VALUES}
    FROM %(rows)s
    WHERE TRUE
    ON CONFLICT (endpoint_id, event_id) DO NOTHING
    RETURNING id
"""


def _create(
    tx: Tx,
    endpoint_id: int,
    items: Sequence[QueueItem],
    positions: Mapping[int, int],
    *,
    priority: int,
    now: datetime,
) -> list[int]:
    # Insert in the same order as fan-out, to avoid deadlocks.
    rows = [
        (
            endpoint_id,
            item.event_id,
            positions.get(item.event_id, 0),
            item.lane,
            _get_priority(item.lane, priority),
            item.occurred_at,
            item.expires_at,
            item.deliver_at,
            get_turn(item.tenant_id),
        )
        for item in sorted(items, key=lambda item: item.event_id)
        if item.delivery_id is None
    ]
    if not rows:
        return []
    values = tx.dialect.values_table(_INSERT_COLUMN_TYPES, rows)
    tx.execute(_CREATE_DELIVERIES, {"now": now, "endpoint": endpoint_id, "rows": values})
    return [delivery_id for (delivery_id,) in tx.fetchall()]


def _get_priority(lane: str | None, default: int) -> int:
    return default if lane is None else ORDERED


def restart(
    tx: Tx,
    endpoint_id: int,
    waiting: Collection[PendingDelivery],
    now: datetime,
    *,
    priority: int | None = None,
) -> int:
    """Restart the retry schedule of pending deliveries, and return how many were restarted.

    Deliveries in flight and delayed ones are skipped, and descheduled deliveries stay descheduled. `priority`
    applies only to unordered deliveries.
    """
    if not waiting:
        return 0
    mark_endpoints_due(tx, [endpoint_id], now)
    tx.execute(
        f"""
        UPDATE webhooks_app_delivery
        SET step = 0,
            deferrals = 0,
            started_at = %(now)s,
            priority = CASE WHEN lane IS NULL THEN COALESCE(%(priority)s, priority) ELSE priority END,
            due_at = CASE WHEN due_at > %(now)s THEN %(now)s ELSE due_at END
        WHERE id IN %(ids)s
            AND state = 'pending'
            AND priority <> {DELAYED}
            AND (lease_until IS NULL OR lease_until < %(now)s)
        """,
        {"now": now, "priority": priority, "ids": [delivery.delivery_id for delivery in waiting]},
    )
    restarted = tx.rowcount
    schedule_group_heads(
        tx, {(endpoint_id, delivery.lane) for delivery in waiting if delivery.lane is not None}, now
    )
    return restarted


def make_due_now(tx: Tx, endpoint_id: int, delivery_ids: Collection[int], now: datetime) -> int:
    """Make deliveries that are scheduled for later due now, and return how many were changed.

    Deliveries in flight and delayed ones are skipped, and descheduled deliveries stay descheduled.
    """
    if not delivery_ids:
        return 0
    mark_endpoints_due(tx, [endpoint_id], now)
    tx.execute(
        f"""
        UPDATE webhooks_app_delivery
        SET due_at = %(now)s
        WHERE id IN %(ids)s
            AND state = 'pending'
            AND priority <> {DELAYED}
            AND due_at > %(now)s
            AND (lease_until IS NULL OR lease_until < %(now)s)
        """,
        {"now": now, "ids": delivery_ids},
    )
    return tx.rowcount
