"""Step 1, the rows: an Event for each outbox entry, and a Delivery for each endpoint that it matched."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import itemgetter
from typing import Any
from zlib import crc32

from ...core.matching import GIVEN_UP, EventFacts, lane_of
from ...core.ordering import ordering_owner
from ...db.dialect import Dialect, types_of
from ...db.locks import next_positions
from ...db.transactions import Tx
from ...models import Delivery, Event
from ..operational_events import PARTNER_UNKNOWN
from .match import Item, Planned, Subscribers

# SQLite takes 32,766 parameters a statement.
ROWS = 3_600

_COLUMNS = "endpoint_id, event_id, position, lane, occurred_at, expires_at, started_at, priority, turn"
_COLUMN_TYPES = types_of(Delivery, _COLUMNS)
_LIVE, _ORDERED = int(Delivery.Priority.LIVE), int(Delivery.Priority.ORDERED)
# `WHERE TRUE` keeps SQLite from reading ON CONFLICT as a join condition.
_INSERT = f"""INSERT INTO webhooks_app_delivery ({_COLUMNS},
state, due_at, attempts, step, deferrals, lapses, last_error, created_at)
SELECT {_COLUMNS}, 'pending', %s, 0, 0, 0, 0, '', %s
FROM {{values}} WHERE TRUE ON CONFLICT (endpoint_id, event_id) DO NOTHING"""


def write_events(tx: Tx, outbox_alias: str, events: Sequence[Planned], now: datetime) -> dict[str, int]:
    """Write the index rows of events and how far their fan-out has come; return their keys by event id."""
    new = [each for each in events if each.item.key is None]
    keys = {each.item.public_id: each.item.key for each in events if each.item.key is not None}
    if new:
        rows = [(each.item, now if each.finished else None, each.reached) for each in new]
        keys |= insert_events(tx, outbox_alias, rows)
    for each in events:
        if each.item.key is not None:
            note_progress(tx, each.item.key, after=each.reached, finished_at=now if each.finished else None)
    return keys


def write_deliveries(
    tx: Tx, events: Sequence[Planned], keys: Mapping[str, int], subscribers: Subscribers, *, now: datetime
) -> None:
    """Write the deliveries of events, whose order is that of the positions in their lanes.

    A delivery's schedule starts with the recording of its event. The endpoints' state rows are locked.
    """
    shared, time = subscribers.shared, tx.dialect.time
    rows: list[Any] = []
    for each in events:
        item, lanes = each.item, _lanes(each, subscribers.orderings)
        times = time(item.occurred_at), time(item.expires_at), time(item.recorded_at)
        # A hash of the tenant's id is enough for taking turns; tenants whose hashes collide share a turn.
        turn = crc32((item.facts.tenant_id or "").encode()) >> 1
        for endpoint_id in each.endpoint_ids:
            lane = lanes.get(endpoint_id)
            rest = _LIVE if lane is None else _ORDERED, turn if endpoint_id in shared else None
            rows.append([endpoint_id, keys[item.public_id], 0, lane, *times, *rest])
    if ordered := [row for row in rows if row[3] is not None]:
        for position, row in enumerate(ordered, next_positions(tx.cursor, len(ordered))):
            row[2] = position
    # Two fan-outs that meet on the same rows lock them in the same order.
    rows.sort(key=itemgetter(0, 1))
    for start in range(0, len(rows), ROWS):
        values, params = tx.dialect.values(_COLUMN_TYPES, rows[start : start + ROWS])
        tx.execute(_INSERT.format(values=values), [time(now), time(now), *params])


def _lanes(event: Planned, orderings: Mapping[int, str]) -> dict[int, str | None]:
    """Return the lanes of an event at its ordered endpoints."""
    ordered = [endpoint_id for endpoint_id in event.endpoint_ids if endpoint_id in orderings]
    lanes = {ordering: _lane(ordering, event.item) for ordering in {orderings[each] for each in ordered}}
    return {endpoint_id: lanes[orderings[endpoint_id]] for endpoint_id in ordered}


def _lane(ordering: str, item: Item) -> str | None:
    # Events of the sender itself have no owner.
    entry = item.entry
    kind, owner_id = (
        ordering_owner(entry.owner_kind, entry.owner_id, entry.subject, entry.environment)
        if entry
        else (None, None)
    )
    return lane_of(ordering, tenant_id=item.facts.tenant_id, owner_kind=kind, owner_id=owner_id)


UNFANNED = f"fanned_out_at IS NULL AND outbox_id IS NULL AND fan_out_cursor <> {PARTNER_UNKNOWN}"


@dataclass(frozen=True, slots=True)
class Known:
    """An index row that exists already."""

    key: int
    outbox_alias: str | None
    outbox_id: int | None
    finished: bool
    after: int
    has_payload: bool


def read_known(tx: Tx, public_ids: Collection[str]) -> dict[str, Known]:
    """Return the index rows that these event ids have already."""
    # A join: a plan made while the table was small would search the whole list for each of its rows.
    item, values = tx.dialect.values({"known": "text"}, [(each,) for each in sorted(public_ids)])
    tx.execute(
        f"""SELECT public_id, id, outbox_alias, outbox_id, fanned_out_at IS NOT NULL, fan_out_cursor,
        body IS NOT NULL OR outbox_alias IS NOT NULL
        FROM {item} JOIN webhooks_app_event ON public_id = v.known""",
        values,
    )
    return {row[0]: Known(row[1], row[2], row[3], bool(row[4]), row[5], bool(row[6])) for row in tx.rows()}


def read_unfanned(tx: Tx, limit: int, *, given_up: bool) -> list[Item]:
    """Read the sender's own events that were not fanned out, oldest first.

    `given_up`: those about deliveries that were given up, of which one customer may cause any number; all
    others have an index of their own and never wait behind them.
    """
    carried, which = tx.dialect.carried, "=" if given_up else "<>"
    tx.execute(
        f"""SELECT public_id, type, tenant_id, partner_id, environment, about_endpoint_id,
        {carried("occurred_at")}, {carried("recorded_at")}, id, fan_out_cursor
        FROM webhooks_app_event WHERE {UNFANNED} AND type {which} '{GIVEN_UP}' ORDER BY id LIMIT %s""",
        [limit],
    )
    return [_own(row) for row in tx.rows()]


def _own(row: Sequence[Any]) -> Item:
    facts = EventFacts(
        type=row[1],
        tenant_id=row[2],
        partner_id=row[3],
        identity_id=None,
        environment=row[4],
        about=str(row[5] or ""),
        notify_tenant=row[2] is not None,
    )
    return Item(row[0], facts, occurred_at=row[6], recorded_at=row[7], key=row[8], after=row[9])


_TYPES = types_of(
    Event,
    """public_id, type, tenant_id, partner_id, identity_id, owner_kind, owner_id, sequence, subject,
    environment, occurred_at, recorded_at, expires_at, outbox_alias, outbox_id, fanned_out_at,
    fan_out_cursor""",
)


def insert_events(tx: Tx, alias: str, rows: Sequence[tuple[Item, datetime | None, int]]) -> dict[str, int]:
    """Insert index rows (item, fanned-out time or None, cursor) and return their keys by event id."""
    values = [_row(tx.dialect, alias, row) for row in rows]
    if tx.dialect.at_once:
        tx.insert("webhooks_app_event", _TYPES, values, tail="RETURNING public_id, id")
        return dict(tx.rows())
    tx.insert("webhooks_app_event", _TYPES, values)
    condition, ids = tx.dialect.among("public_id", [item.public_id for item, _, _ in rows])
    tx.execute(f"SELECT public_id, id FROM webhooks_app_event WHERE {condition}", ids)
    return dict(tx.rows())


def _row(dialect: Dialect, alias: str, row: tuple[Item, datetime | None, int]) -> tuple[Any, ...]:
    item, fanned_out_at, after = row
    entry = item.entry
    if entry is None:
        raise ValueError("only outbox entries get an index row here")
    return (
        entry.event_id,
        entry.type,
        entry.tenant_id,
        item.facts.partner_id,
        entry.identity_id,
        entry.owner_kind,
        entry.owner_id,
        entry.sequence,
        entry.subject,
        entry.environment,
        dialect.time(entry.occurred_at),
        dialect.time(entry.recorded_at),
        dialect.time(entry.expires_at),
        alias,
        entry.id,
        dialect.time(fanned_out_at),
        after,
    )


def note_progress(tx: Tx, key: int, *, after: int, finished_at: datetime | None) -> None:
    """Store how far an event's fan-out has come."""
    tx.execute(
        "UPDATE webhooks_app_event SET fan_out_cursor = %s, fanned_out_at = %s WHERE id = %s",
        [after, tx.dialect.time(finished_at), key],
    )
