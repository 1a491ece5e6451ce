"""Apply the cancellations of delayed events, and withdraw events of any kind. Both set `cancelled_at`.

A withdrawal's job does both steps of a `cancellation` itself, with `withdraw_entries()` and
`withdraw_events()`.
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Final

from ...core.states import EVENT_CANCELLED, FAILED_STATES
from ...db.transactions import Tx
from ...models import Delivery
from ..deliveries.ending import withdraw
from ..scheduling.poll_times import mark_endpoints_due
from ..scheduling.states import lock_states, wait_for_states

_CANCEL_EVENT: Final = """
    UPDATE webhooks_app_event
    SET cancelled_at = %(at)s
    WHERE id = %(id)s
        OR replay_of = %(id)s
    RETURNING id
"""
_QUEUE_FOR_RELEASE: Final = f"""
    UPDATE webhooks_app_delivery
    SET priority = {Delivery.Priority.DELAYED},
        due_at = %(now)s
    WHERE id IN %(ids)s
        AND state = 'pending'
    RETURNING endpoint_id
"""


def apply_cancellations(tx: Tx, times: Mapping[int, str], now: datetime) -> None:
    """Cancel events, their replay copies and their deliveries. `times` has each event's `cancelled_at`."""
    if not times:
        return
    event_ids = []
    for event_id, cancelled_at in sorted(times.items()):
        tx.execute(_CANCEL_EVENT, {"at": tx.dialect.adapt_datetime(cancelled_at), "id": event_id})
        event_ids += [key for (key,) in tx.fetchall()]
    tx.execute(
        "SELECT id, endpoint_id FROM webhooks_app_delivery WHERE event_id IN %(ids)s AND finished_at IS NULL",
        {"ids": event_ids},
    )
    endpoint_ids = dict(tx.fetchall())
    locked = lock_states(tx, set(endpoint_ids.values())).rows
    unlocked_ids = [key for key, endpoint_id in endpoint_ids.items() if endpoint_id in locked]
    withdraw(tx, unlocked_ids, now, reason=EVENT_CANCELLED)
    # The others are in flight, or their endpoints are locked. `release` cancels them when they are due.
    tx.execute(_QUEUE_FOR_RELEASE, {"ids": endpoint_ids, "now": now})
    mark_endpoints_due(tx, {endpoint_id for (endpoint_id,) in tx.fetchall()}, now)


def withdraw_entries(outbox: Tx, entry_ids: Collection[int], now: datetime) -> tuple[int, list[str]]:
    """Mark outbox entries as canceled. Return how many had no mark yet, and the event IDs of all."""
    table = outbox.dialect.outbox_by_id_sql
    outbox.execute(
        f"UPDATE {table} SET cancelled_at = %(now)s WHERE id IN %(ids)s AND cancelled_at IS NULL",
        {"now": now, "ids": entry_ids},
    )
    marked_count = outbox.rowcount
    # Fan-out changes an event ID that collides with another one, so the IDs are read after the mark.
    rows = outbox.query(f"SELECT event_id FROM {table} WHERE id IN %(ids)s", {"ids": entry_ids})
    return marked_count, [event_id for (event_id,) in rows]


_WITHDRAW_EVENTS: Final = """
    UPDATE webhooks_app_event
    SET cancelled_at = COALESCE(cancelled_at, %(now)s)
    WHERE id IN %(ids)s
        OR replay_of IN %(ids)s
    RETURNING id, COALESCE(replay_of, id)
"""
_FIND_UNFINISHED_DELIVERIES: Final = """
    SELECT id, endpoint_id, event_id
    FROM webhooks_app_delivery
    WHERE event_id IN %(ids)s
        AND (
            state = 'pending'
            OR lease_until >= %(now)s
            OR (state IN %(failed)s AND first_delivered_at IS NULL)
        )
"""


def withdraw_events(tx: Tx, event_ids: Collection[int], now: datetime) -> list[int]:
    """Cancel events, their replay copies, and their pending and missed deliveries.

    Return the events that have a request in flight. The caller must pass them again until there are none,
    because a request that fails leaves a pending or a missed delivery.
    """
    if not event_ids:
        return []
    tx.execute(_WITHDRAW_EVENTS, {"now": now, "ids": event_ids})
    originals = dict(tx.fetchall())
    params = {"ids": originals, "failed": FAILED_STATES, "now": now}
    rows = list(tx.query(_FIND_UNFINISHED_DELIVERIES, params))
    if not rows:
        return []
    wait_for_states(tx, {endpoint_id for _, endpoint_id, _ in rows})
    withdraw(tx, [delivery_id for delivery_id, _, _ in rows], now, reason=EVENT_CANCELLED)
    return sorted({originals[event_id] for _, _, event_id in tx.query(_FIND_UNFINISHED_DELIVERIES, params)})
