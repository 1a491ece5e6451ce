"""Deliveries made due from outside of the path: ended ones begin anew, open ones are hastened, new ones made.

Whoever calls this has the state row of the endpoint locked.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

from ..core.matching import lane_of
from ..core.ordering import ordering_owner
from ..db.dialect import types_of
from ..db.locks import next_positions
from ..db.transactions import Tx
from ..models import Delivery, Event
from ..models.delivery import KEEP_FAILURE_TIME
from .ordering import promote
from .scheduling import ring

RETRY: Final = int(Delivery.Priority.RETRY)
BULK: Final = int(Delivery.Priority.BULK)
ORDERED: Final = int(Delivery.Priority.ORDERED)


@dataclass(frozen=True, slots=True)
class Place:
    """An event that an endpoint shall have, its lane there, and its ended delivery; None: it has none yet."""

    event_id: int
    delivery_id: int | None
    lane: str | None
    occurred_at: datetime
    expires_at: datetime | None

    @classmethod
    def of(cls, event: Event, ordering: str, delivery_id: int | None) -> "Place":
        """Return the place of an event at an endpoint of this ordering."""
        kind, owner_id = ordering_owner(event.owner_kind, event.owner_id, event.subject, event.environment)
        lane = lane_of(ordering, tenant_id=event.tenant_id, owner_kind=kind, owner_id=owner_id)
        return cls(event.pk, delivery_id, lane, event.occurred_at, event.expires_at)


@dataclass(frozen=True, slots=True)
class Waiting:
    """An open delivery that is to begin its schedule anew."""

    delivery_id: int
    lane: str | None


def queue(
    tx: Tx,
    endpoint_id: int,
    places: Sequence[Place],
    *,
    priority: int,
    now: datetime,
    delivered_too: bool = False,
) -> int:
    """Make the events due at the endpoint, in the order of `places`; return how many are.

    Ended deliveries begin anew unless somebody sends them just now, delivered ones only with
    `delivered_too`; an event whose delivery was made meanwhile is left alone. Rows of lanes have a priority
    of their own.
    """
    if not places:
        return 0
    ring(tx, [endpoint_id], now)
    # Only lanes have an order.
    lanes = {place.event_id: place.lane for place in places if place.lane is not None}
    numbers = {event_id: BEHIND_ALL + place for place, event_id in enumerate(lanes)}
    queued = _reopen(tx, places, numbers, priority=priority, now=now, delivered_too=delivered_too)
    queued += _create(tx, endpoint_id, places, numbers, priority=priority, now=now)
    promote(tx, {(endpoint_id, lane) for lane in lanes.values()}, now)
    if lanes:
        _number(tx, endpoint_id, list(lanes))
    return queued


# A position behind all that are given out.
BEHIND_ALL: Final = 1 << 62


def _number(tx: Tx, endpoint_id: int, event_ids: Collection[int]) -> None:
    """Give rows that stand behind all others their positions, in the same order.

    The counter stays locked until the commit, and every fan-out may need it: so it comes last.
    """
    condition, ids = tx.dialect.among("event_id", sorted(event_ids))
    first = next_positions(tx.cursor, len(event_ids))
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET position = position - %s
        WHERE endpoint_id = %s AND {condition} AND position >= %s""",
        [BEHIND_ALL - first, endpoint_id, *ids, BEHIND_ALL],
    )


_REOPENED: Final = {"job": "bigint", "place": "bigint", "new_lane": "text", "new_priority": "int"}
# The ids are named twice: with the join alone, young statistics make PostgreSQL read the whole table.
_REOPEN: Final = f"""UPDATE webhooks_app_delivery SET {KEEP_FAILURE_TIME},
state = 'pending', lane = v.new_lane,
position = v.place, priority = v.new_priority, due_at = %s, started_at = %s, batch = NULL,
finished_at = NULL, step = 0, deferrals = 0, lapses = 0, lease_token = NULL, lease_until = NULL
FROM {{}} WHERE id = v.job AND {{}} AND state <> 'pending' AND {{}}
AND (lease_until IS NULL OR lease_until < %s)"""


def _reopen(
    tx: Tx,
    places: Sequence[Place],
    positions: Mapping[int, int],
    *,
    priority: int,
    now: datetime,
    delivered_too: bool,
) -> int:
    # Rows are locked in the order of their keys.
    values = sorted(
        (place.delivery_id, positions.get(place.event_id, 0), place.lane, _priority(place.lane, priority))
        for place in places
        if place.delivery_id is not None
    )
    if not values:
        return 0
    item, params = tx.dialect.values(_REOPENED, values)
    condition, ids = tx.dialect.among("id", [row[0] for row in values])
    moment = tx.dialect.time(now)
    which = "TRUE" if delivered_too else "state <> 'delivered'"
    tx.execute(_REOPEN.format(item, condition, which), [moment, moment, *params, *ids, moment])
    return int(tx.cursor.rowcount)


_CREATED: Final = types_of(
    Delivery, "endpoint_id, event_id, position, lane, priority, occurred_at, expires_at"
)
# `WHERE TRUE` keeps SQLite from reading ON CONFLICT as a join condition.
_CREATE: Final = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, position, lane, priority,
occurred_at, expires_at, state, due_at, started_at, attempts, step, deferrals, lapses, last_error, created_at)
SELECT endpoint_id, event_id, position, lane, priority, occurred_at, expires_at, 'pending', {now}, {now},
0, 0, 0, 0, '', {now} FROM {values} WHERE TRUE ON CONFLICT (endpoint_id, event_id) DO NOTHING"""


def _create(
    tx: Tx,
    endpoint_id: int,
    places: Sequence[Place],
    positions: Mapping[int, int],
    *,
    priority: int,
    now: datetime,
) -> int:
    time = tx.dialect.time
    # The order in which a fan-out inserts.
    rows = [
        (
            endpoint_id,
            place.event_id,
            positions.get(place.event_id, 0),
            place.lane,
            _priority(place.lane, priority),
            time(place.occurred_at),
            time(place.expires_at),
        )
        for place in sorted(places, key=lambda place: place.event_id)
        if place.delivery_id is None
    ]
    if not rows:
        return 0
    item, params = tx.dialect.values(_CREATED, rows)
    moment = time(now)
    tx.execute(_CREATE.format(now="%s", values=item), [moment, moment, moment, *params])
    return int(tx.cursor.rowcount)


def _priority(lane: str | None, otherwise: int) -> int:
    return otherwise if lane is None else ORDERED


def restart(
    tx: Tx, endpoint_id: int, waiting: Collection[Waiting], now: datetime, *, priority: int | None = None
) -> int:
    """Let open deliveries begin their schedule anew, now; return how many.

    Those that somebody is sending are left alone; what is parked behind the head of its lane stays there.
    With a `priority` those outside of lanes get it.
    """
    if not waiting:
        return 0
    ring(tx, [endpoint_id], now)
    condition, ids = tx.dialect.among("id", sorted(each.delivery_id for each in waiting))
    moment = tx.dialect.time(now)
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET step = 0, deferrals = 0, started_at = %s,
        priority = CASE WHEN lane IS NULL THEN COALESCE(%s, priority) ELSE priority END,
        due_at = CASE WHEN due_at > %s THEN %s ELSE due_at END
        WHERE {condition} AND state = 'pending' AND (lease_until IS NULL OR lease_until < %s)""",
        [moment, priority, moment, moment, *ids, moment],
    )
    restarted = int(tx.cursor.rowcount)
    promote(tx, {(endpoint_id, each.lane) for each in waiting if each.lane is not None}, now)
    return restarted


def hasten(tx: Tx, endpoint_id: int, delivery_ids: Collection[int], now: datetime) -> int:
    """Make those of these deliveries due that wait for a later time; return how many.

    The state row of their endpoint is locked. What somebody is sending is left alone, and what is parked
    behind the head of its lane stays there.
    """
    if not delivery_ids:
        return 0
    ring(tx, [endpoint_id], now)
    condition, ids = tx.dialect.among("id", sorted(delivery_ids))
    moment = tx.dialect.time(now)
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET due_at = %s WHERE {condition} AND state = 'pending'
        AND due_at > %s AND (lease_until IS NULL OR lease_until < %s)""",
        [moment, *ids, moment, moment],
    )
    return int(tx.cursor.rowcount)
