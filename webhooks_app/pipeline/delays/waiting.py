"""Make existing deliveries wait for their event's `deliver_at` or for debouncing.

Such a delivery waits with the priority DELAYED and outside any ordering group, so it holds up nothing and no
worker claims it. Fan-out creates new deliveries in that form. A lease that finds one due calls `release`.

The caller of each function holds the lock on the endpoint's state row.
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from json import loads
from typing import Final, NamedTuple

from ...core.matching.debounce import get_debounce_key, read_debounce
from ...core.states import EVENT_CANCELLED, EVENT_ERASED
from ...db.transactions import Tx
from ...models.delivery import DELAYED

_REASON: Final = f"""
    CASE
        WHEN {{event}}.cancelled_at IS NOT NULL THEN '{EVENT_CANCELLED}'
        WHEN {{event}}.erased_at IS NOT NULL THEN '{EVENT_ERASED}'
    END
"""
# Why the event `e` must not be sent, or NULL. A replay copy that was made during a cancellation or an erasure
# has no mark itself.
WITHDRAWAL_REASON_SQL: Final = f"""
    COALESCE(
        {_REASON.format(event="e")},
        (
            SELECT {_REASON.format(event="original")}
            FROM webhooks_app_event original
            WHERE original.id = e.replay_of
        )
    )
"""


class DelaySettings(NamedTuple):
    """An endpoint's ordering mode, and its longest debounce wait, which is 0 without debouncing."""

    ordering: str
    max_seconds: int


def read_delay_settings(tx: Tx, endpoint_ids: Collection[int]) -> dict[int, DelaySettings]:
    """Return the settings by endpoint ID."""
    tx.execute(
        "SELECT id, ordering, debounce FROM webhooks_app_endpoint WHERE id IN %(ids)s", {"ids": endpoint_ids}
    )
    return {
        endpoint_id: DelaySettings(
            ordering, (read_debounce(loads(stored or "null")) or {}).get("max_seconds", 0)
        )
        for endpoint_id, ordering, stored in tx.fetchall()
    }


_READ_EVENTS: Final = """
    SELECT d.id, e.deliver_at, e.backfill_endpoint_id, e.tenant_id, e.subject, e.owner_kind, e.owner_id
    FROM webhooks_app_delivery d
    JOIN webhooks_app_event e ON e.id = LOOKUP(d.event_id)
    WHERE d.id IN %(ids)s
        AND d.dead_letter IS NULL
"""
_WAIT_TYPES: Final = {"delivery": "bigint", "new_key": "text", "due": "timestamptz"}
_DELAY_DELIVERIES: Final = f"""
    UPDATE webhooks_app_delivery
    SET priority = {DELAYED},
        lane = NULL,
        debounce_key = v.new_key,
        due_at = v.due,
        started_at = v.due,
        delayed_until = CASE WHEN v.new_key IS NULL THEN v.due END
    FROM %(rows)s
    WHERE id = v.delivery
        AND id IN %(ids)s
"""


def delay_requeued(tx: Tx, endpoint_id: int, delivery_ids: Collection[int], now: datetime) -> None:
    """Make recovered and replayed deliveries wait for `deliver_at`, or pass debouncing again."""
    if not delivery_ids:
        return
    is_debounced = read_delay_settings(tx, [endpoint_id])[endpoint_id].max_seconds > 0
    rows: list[tuple[int, str | None, datetime]] = []
    for delivery_id, (deliver_at, key) in _read_events(tx, delivery_ids).items():
        if deliver_at is not None and deliver_at > now:
            rows.append((delivery_id, None, deliver_at))
        elif is_debounced and key is not None:
            rows.append((delivery_id, key, now))
    if rows:
        ids = [delivery_id for delivery_id, *_ in rows]
        tx.execute(_DELAY_DELIVERIES, {"rows": tx.dialect.values_table(_WAIT_TYPES, rows), "ids": ids})


_DELAY_CANCELLED_DELIVERIES: Final = f"""
    UPDATE webhooks_app_delivery
    SET priority = {DELAYED}
    WHERE id IN %(ids)s
        AND (
            SELECT {WITHDRAWAL_REASON_SQL} IS NOT NULL
            FROM webhooks_app_event e
            WHERE e.id = webhooks_app_delivery.event_id
        )
"""


def delay_cancelled(tx: Tx, delivery_ids: Collection[int]) -> None:
    """Move the deliveries of canceled and erased events to the DELAYED queue, where they are withdrawn.

    A cancellation or an erasure cannot see the deliveries that a concurrent replay or recovery queues.
    """
    if delivery_ids:
        tx.execute(_DELAY_CANCELLED_DELIVERIES, {"ids": delivery_ids})


def _read_events(tx: Tx, delivery_ids: Collection[int]) -> Mapping[int, tuple[datetime | None, str | None]]:
    """Return the event's `deliver_at` and debounce key for each delivery.

    A delayed event has no key. Neither has a backfill's, which would then compete with new events.
    """
    tx.execute(_READ_EVENTS, {"ids": delivery_ids})
    return {
        delivery_id: (
            tx.dialect.parse_datetime(deliver_at),
            None if deliver_at or backfill else get_debounce_key(*parts),
        )
        for delivery_id, deliver_at, backfill, *parts in tx.fetchall()
    }


_SET_DEBOUNCE_KEYS: Final = """
    UPDATE webhooks_app_delivery
    SET debounce_key = v.new_key
    FROM %(rows)s
    WHERE id = v.delivery
        AND id IN %(ids)s
"""


def add_debounce_keys(tx: Tx, delivery_ids: Collection[int]) -> None:
    """Make existing deliveries take part in debouncing, so that newer events supersede or follow them."""
    keys = {delivery_id: key for delivery_id, (_, key) in _read_events(tx, delivery_ids).items() if key}
    if keys:
        tx.execute(
            _SET_DEBOUNCE_KEYS,
            {
                "rows": tx.dialect.values_table(
                    {"delivery": "bigint", "new_key": "text"}, list(keys.items())
                ),
                "ids": keys,
            },
        )
