"""Write the rows of a fan-out: an Event for each outbox entry, and a Delivery for each matching endpoint."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import itemgetter
from typing import Any, NamedTuple

from ...core.matching.debounce import get_actor_key, get_debounce_key, get_quiet_end
from ...core.matching.ordering import get_turn
from ...core.matching.subscriptions import ATTEMPT_EXHAUSTED, EventAttributes
from ...db.dialect import get_column_types
from ...db.transactions import Tx
from ...models import Event
from ...models.delivery import BULK, DELAYED, INITIAL_COLUMNS, INITIAL_VALUES, LIVE, ORDERED
from ..deliveries.ordering import get_lane, reserve_positions
from ..reporting.operational_events import PARTNER_UNKNOWN
from .match import Item, PlannedEvent, Subscribers, parse_entry_time

# SQLite accepts 32,766 parameters per statement.
ROWS_PER_STATEMENT = 3_600

_COLUMN_TYPES = {
    "endpoint": "bigint",
    "event": "text",
    "ordinal": "bigint",
    "lane": "text",
    "priority": "int",
    "turn": "int",
}
_POSITION_INDEX, _LANE_INDEX = map(list(_COLUMN_TYPES).index, ("ordinal", "lane"))
# The join looks up the events' primary keys, so that the worker needs no round trip to read them. The ORDER
# BY makes concurrent fan-outs lock rows in the same order.
_INSERT_DELIVERIES = f"""
    INSERT INTO webhooks_app_delivery (
        endpoint_id,
        event_id,
        position,
        lane,
        priority,
        turn,
        occurred_at,
        expires_at,
        started_at,
        due_at,
        {INITIAL_COLUMNS}
    )
    SELECT
        v.endpoint AS endpoint_id,
        e.id AS event_id,
        v.ordinal AS position,
        v.lane,
        v.priority,
        v.turn,
        e.occurred_at,
        e.expires_at,
        e.recorded_at AS started_at,
        %(now)s AS due_at,
        {INITIAL_VALUES}
    FROM %(rows)s
    {{join}}
    ORDER BY v.endpoint, e.id
    ON CONFLICT (endpoint_id, event_id) DO NOTHING
"""
_DELAYED_TYPES = {
    "endpoint": "bigint",
    "event": "text",
    "turn": "int",
    "due": "timestamptz",
    "new_key": "text",
}
_INSERT_DELAYED_DELIVERIES = f"""
    INSERT INTO webhooks_app_delivery (
        endpoint_id,
        event_id,
        position,
        priority,
        turn,
        occurred_at,
        expires_at,
        started_at,
        due_at,
        delayed_until,
        debounce_key,
        {INITIAL_COLUMNS}
    )
    SELECT
        v.endpoint AS endpoint_id,
        e.id AS event_id,
        0 AS position,
        {DELAYED} AS priority,
        v.turn,
        e.occurred_at,
        e.expires_at,
        COALESCE(e.deliver_at, e.recorded_at) AS started_at,
        v.due AS due_at,
        COALESCE(e.deliver_at, v.due) AS delayed_until,
        v.new_key AS debounce_key,
        {INITIAL_VALUES}
    FROM %(rows)s
    {{join}}
    ORDER BY v.endpoint, e.id
    ON CONFLICT (endpoint_id, event_id) DO NOTHING
"""


def write_events(tx: Tx, outbox_alias: str, events: Sequence[PlannedEvent], now: datetime) -> None:
    """Write the Event rows with their fan-out progress."""
    rows = []
    for event in events:
        finished_at = now if event.finished else None
        if event.item.key is None:
            rows.append(_build_event_row(outbox_alias, event, finished_at))
        else:
            tx.execute(
                """
                UPDATE webhooks_app_event
                SET fan_out_cursor = %(cursor)s,
                    fanned_out_at = %(at)s
                WHERE id = %(id)s
                """,
                {"cursor": event.cursor, "at": finished_at, "id": event.item.key},
            )
    if rows:
        tx.insert("webhooks_app_event", _TYPES, rows)


def write_deliveries(
    tx: Tx,
    events: Sequence[PlannedEvent],
    subscribers: Subscribers,
    *,
    now: datetime,
) -> None:
    """Write the deliveries. The order of `events` determines their positions in ordering groups.

    A delivery's retry schedule starts when its event was recorded. For ordered endpoints, the caller must
    have called `mark_endpoints_due()` or locked the state rows.
    """
    rows: list[Any] = []
    delayed_rows: list[Any] = []
    multi_tenant_ids = subscribers.build_multi_tenant_ids()
    for event in events:
        item = event.item
        lanes = _get_lanes(event, subscribers.orderings) if subscribers.orderings else {}
        waits = _get_waits(event, subscribers.quiet_seconds, now)
        turn = get_turn(item.attributes.tenant_id)
        unordered_priority = BULK if item.is_bulk else LIVE
        for endpoint_id in event.endpoint_ids:
            lane = lanes.get(endpoint_id)
            priority = unordered_priority if lane is None else ORDERED
            endpoint_turn = turn if endpoint_id in multi_tenant_ids else None
            if endpoint_id in waits:
                delayed_rows.append([endpoint_id, item.public_id, endpoint_turn, *waits[endpoint_id]])
            else:
                rows.append([endpoint_id, item.public_id, 0, lane, priority, endpoint_turn])
    if ordered := [row for row in rows if row[_LANE_INDEX] is not None]:
        for position, row in enumerate(ordered, reserve_positions(tx, len(ordered))):
            row[_POSITION_INDEX] = position
    _insert_deliveries(tx, _INSERT_DELIVERIES, (_COLUMN_TYPES, rows), now)
    _insert_deliveries(tx, _INSERT_DELAYED_DELIVERIES, (_DELAYED_TYPES, delayed_rows), now)


def _insert_deliveries(
    tx: Tx, template: str, table: tuple[Mapping[str, str], list[Any]], now: datetime
) -> None:
    types, rows = table
    rows.sort(key=itemgetter(0))  # The order by endpoint must also hold across statements.
    statement = template.format(
        join=tx.dialect.join_one_sql("webhooks_app_event", "e", "public_id = v.event")
    )
    for start in range(0, len(rows), ROWS_PER_STATEMENT):
        values = tx.dialect.values_table(types, rows[start : start + ROWS_PER_STATEMENT])
        tx.execute(statement, {"now": now, "rows": values})


def _get_waits(
    event: PlannedEvent, quiet_seconds: Mapping[int, int], now: datetime
) -> dict[int, tuple[datetime, str | None]]:
    """Return the due time and the debounce key of each delivery that must wait. See `pipeline.delays`."""
    entry = event.item.entry
    if entry is not None and entry.deliver_at is not None:
        return dict.fromkeys(event.endpoint_ids, (max(now, parse_entry_time(entry.deliver_at)), None))
    if entry is None or not quiet_seconds:
        return {}
    key = get_debounce_key(entry.tenant_id, entry.subject, entry.owner_kind, entry.owner_id)
    expires_at = parse_entry_time(entry.expires_at) if entry.expires_at else None
    recorded_at = parse_entry_time(entry.recorded_at)
    return {
        endpoint_id: (get_quiet_end(quiet_seconds[endpoint_id], recorded_at, expires_at, now), key)
        for endpoint_id in event.endpoint_ids
        if key is not None and endpoint_id in quiet_seconds
    }


def _get_lanes(event: PlannedEvent, orderings: Mapping[int, str]) -> dict[int, str | None]:
    """Return the event's ordering group at each of its ordered endpoints."""
    ordered = [endpoint_id for endpoint_id in event.endpoint_ids if endpoint_id in orderings]
    modes = {orderings[endpoint_id] for endpoint_id in ordered}
    lanes = {mode: get_lane(mode, event.item.entry) for mode in modes}
    return {endpoint_id: lanes[orderings[endpoint_id]] for endpoint_id in ordered}


PENDING_OPERATIONAL_SQL = (
    f"fanned_out_at IS NULL AND outbox_id IS NULL AND fan_out_cursor <> {PARTNER_UNKNOWN}"
)


@dataclass(frozen=True, slots=True)
class ExistingEvent:
    """An existing Event row.

    Attributes:
        key: the primary key.
        finished: the event's fan-out is complete.
        after: the endpoint ID after which a partial fan-out resumes.
        partner_id: the tenant's partner when the fan-out began.
    """

    key: int
    outbox_alias: str | None
    outbox_id: int | None
    partner_id: str | None
    finished: bool
    after: int
    has_payload: bool


def read_existing_events(tx: Tx, public_ids: Collection[str]) -> dict[str, ExistingEvent]:
    """Return the existing Event rows for these event IDs."""
    if not public_ids:
        return {}
    # This is a join, because a plan made while the table was small would scan the whole ID list for each row.
    tx.execute(
        """
        SELECT
            public_id,
            id,
            outbox_alias,
            outbox_id,
            partner_id,
            fanned_out_at IS NOT NULL AS finished,
            fan_out_cursor,
            body IS NOT NULL OR outbox_alias IS NOT NULL AS has_payload
        FROM %(ids)s
        JOIN webhooks_app_event ON public_id = LOOKUP(v.known)
        """,
        {"ids": tx.dialect.values_table({"known": "text"}, [(known,) for known in sorted(public_ids)])},
    )
    return {
        public_id: ExistingEvent(key, alias, outbox_id, partner_id, bool(finished), cursor, bool(has_payload))
        for public_id, key, alias, outbox_id, partner_id, finished, cursor, has_payload in tx.fetchall()
    }


def read_operational_events(tx: Tx, limit: int, *, exhausted: bool) -> list[Item]:
    """Read the operational events that have not been fanned out, oldest first.

    Args:
        exhausted: True to read only `webhook.attempt_exhausted` events, and False to read all other types.
            One customer can cause any number of `webhook.attempt_exhausted` events. The other types are read
            separately, from their own index, so that they never wait behind those events.
    """
    query = _READ_OPERATIONAL_EVENTS.format(
        occurred=tx.dialect.timestamp_text_sql("occurred_at"),
        recorded=tx.dialect.timestamp_text_sql("recorded_at"),
        operator="=" if exhausted else "<>",
    )
    tx.execute(query, {"limit": limit})
    return [_build_operational_item(_EventRow._make(row)) for row in tx.fetchall()]


_READ_OPERATIONAL_EVENTS = f"""
    SELECT
        public_id,
        type,
        tenant_id,
        partner_id,
        environment,
        about_endpoint_id,
        {{occurred}} AS occurred_at,
        {{recorded}} AS recorded_at,
        id,
        fan_out_cursor
    FROM webhooks_app_event
    WHERE {PENDING_OPERATIONAL_SQL}
        AND type {{operator}} '{ATTEMPT_EXHAUSTED}'
    ORDER BY id
    LIMIT %(limit)s
"""


class _EventRow(NamedTuple):
    public_id: str
    type: str
    tenant_id: str | None
    partner_id: str | None
    environment: str
    about_endpoint_id: int | None
    occurred_at: str
    recorded_at: str
    id: int
    fan_out_cursor: int


def _build_operational_item(row: _EventRow) -> Item:
    attributes = EventAttributes(
        type=row.type,
        tenant_id=row.tenant_id,
        partner_id=row.partner_id,
        identity_id=None,
        environment=row.environment,
        about_endpoint_id=str(row.about_endpoint_id or ""),
        notify_tenant=row.tenant_id is not None,
    )
    return Item(
        row.public_id,
        attributes,
        occurred_at=row.occurred_at,
        recorded_at=row.recorded_at,
        key=row.id,
        after=row.fan_out_cursor,
    )


_TYPES = get_column_types(
    Event,
    """public_id, type, tenant_id, partner_id, identity_id, owner_kind, owner_id, sequence, subject,
    environment, occurred_at, recorded_at, expires_at, outbox_alias, outbox_id, fanned_out_at,
    fan_out_cursor, channels, deliver_at, cancelled_at, row_key, actor_key, body_bytes, owner_app""",
)


def _build_event_row(
    outbox_alias: str, event: PlannedEvent, fanned_out_at: datetime | None
) -> tuple[Any, ...]:
    entry = event.item.entry
    if entry is None:
        raise ValueError("Fan-out creates Event rows only for outbox entries.")
    # The values follow `_TYPES`. A NamedTuple with keywords would cost several microseconds per event.
    return (
        entry.event_id,  # public_id
        entry.type,  # type
        entry.tenant_id,  # tenant_id
        event.item.attributes.partner_id,  # partner_id
        entry.identity_id,  # identity_id
        entry.owner_kind,  # owner_kind
        entry.owner_id,  # owner_id
        entry.sequence,  # sequence
        entry.subject,  # subject
        entry.environment,  # environment
        entry.occurred_at,  # occurred_at
        entry.recorded_at,  # recorded_at
        entry.expires_at,  # expires_at
        outbox_alias,  # outbox_alias
        entry.id,  # outbox_id
        fanned_out_at,  # fanned_out_at
        event.cursor,  # fan_out_cursor
        entry.channels,  # channels
        entry.deliver_at,  # deliver_at
        entry.cancelled_at,  # cancelled_at
        entry.row_key,  # row_key
        entry.context and get_actor_key(entry.tenant_id, entry.context),  # actor_key
        entry.body_bytes,  # body_bytes
        entry.owner_app,  # owner_app
    )
