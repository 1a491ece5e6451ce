"""Load the payloads of events from the delivery database (the DATABASE setting) and the outbox databases."""

import logging
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from django.db import DatabaseError, InterfaceError, connections
from django.utils.connection import ConnectionDoesNotExist

from ...core.compression import UndecodableError, decode_body
from ...core.events.context import add_context
from ...core.events.envelope import add_backfill_mark, build_replay_envelope
from ...core.events.sequence_ids import NumberedEvent, add_sequence_id, add_subject_sequence_id
from ...core.events.versions import add_type_version
from ...db.batching import Result
from ...db.rejected_writes import is_read_only
from ...db.sequence_key import KEY_COLUMNS_SQL, get_or_create_key
from ...db.tenancy import resolve_retention_days
from ...db.transactions import Tx, close_if_broken, fetch_rows, open_cursor
from ...models.event import REPLAY_COPY_ALIAS
from ...runtime.logs import LogLimiter
from ..scheduling.scheduler_state import get_scheduler_state
from ..work import Payload

logger = logging.getLogger("webhooks_app.pipeline")

_log_limiter = LogLimiter()

# An event's stored body, or None if it has been removed, the `context`, `traceparent`, `tracestate` and
# `attributes` of its outbox entry, and whether the entry is canceled.
StoredBody = tuple[bytes | None, str | None, str | None, str | None, str | None, bool]
Bodies = dict[int, StoredBody]

# `IS TRUE` and the ordering keep a plan for tiny tables on the primary keys.
_READ_PAYLOADS = f"""
    SELECT
        e.id,
        e.public_id,
        e.type,
        COALESCE(e.body, o.body) AS body,
        e.outbox_alias,
        e.outbox_id,
        e.tenant_id,
        (SELECT t.retention_days FROM webhooks_app_tenant t WHERE t.id = e.tenant_id) AS retention_days,
        e.replay_of,
        e.replay,
        e.partner_id,
        o.context,
        o.traceparent,
        o.tracestate,
        o.attributes,
        COALESCE(e.subject, e.owner_kind || '/' || e.owner_id) AS subject,
        e.environment,
        e.about_endpoint_id,
        o.cancelled_at IS NOT NULL OR e.erased_at IS NOT NULL AS is_cancelled,
        e.sequence,
        e.owner_kind,
        e.owner_id,
        e.backfill_endpoint_id IS NOT NULL AND e.replay_of IS NULL AS needs_backfill_mark,
        {KEY_COLUMNS_SQL}
    FROM webhooks_app_event e
    LEFT JOIN webhooks_app_outboxentry o
        ON o.id = LOOKUP(e.outbox_id)
        AND e.outbox_alias = %(alias)s
        AND (o.event_id = e.public_id) IS TRUE
    WHERE e.id IN %(ids)s
    ORDER BY e.id
"""


class _PayloadRow(NamedTuple):
    id: int
    public_id: str
    type: str
    body: bytes | memoryview | None
    outbox_alias: str | None
    outbox_id: Any  # NULL unless the body is in an outbox.
    tenant_id: str | None
    retention_days: int | None
    replay_of: Any  # `replay_of` and `replay` are NULL unless the event is a replay copy.
    replay: Any
    partner_id: str | None
    context: str | None
    traceparent: str | None
    tracestate: str | None
    attributes: str | None
    subject: str | None
    environment: str
    about_endpoint_id: int | None
    is_cancelled: bool
    sequence: int | None
    owner_kind: str | None
    owner_id: str | None
    needs_backfill_mark: bool
    first_key_half: int | None
    second_key_half: int | None

    def get_numbered_event(self) -> NumberedEvent | None:
        """Return None without a number, and for a replay copy, whose body has the sequence ID already."""
        if self.sequence is None or self.subject is None or not self.outbox_alias:
            return None
        return NumberedEvent(
            self.sequence,
            self.outbox_alias,
            self.tenant_id,
            self.owner_kind,
            self.owner_id,
            self.subject,
            self.environment,
        )


def prefetch_payloads(tx: Tx, event_ids: Collection[int]) -> Result:
    """Try to read the rows for `build_payloads()` in the round trip that commits the transaction."""
    return tx.prefetch(_READ_PAYLOADS, {"alias": tx.alias, "ids": event_ids})


def read_payloads(
    delivery_alias: str, event_ids: Collection[int], *, with_cancelled: bool = False
) -> dict[int, Payload]:
    """Return the payloads by event primary key, with one query plus one for each other outbox database.

    `body` includes the fields that are added to the stored one, such as a sequence ID and a context.

    `body` is None if the event or its body has been removed. It is also None if the outbox was restored from
    a backup and the entry's primary key now belongs to another event. Check `is_undecodable` before you read
    `body` directly.

    An event and its replay copies are omitted, and therefore retried later, if their outbox database is
    unavailable or no longer configured, or if their tenant's retention period cannot be looked up. Canceled
    and erased events are omitted too unless `with_cancelled` is set, so they stay unsent until withdrawn.
    """
    rows = fetch_rows(delivery_alias, _READ_PAYLOADS, {"alias": delivery_alias, "ids": event_ids})
    return build_payloads(delivery_alias, event_ids, rows, with_cancelled=with_cancelled)


def build_payloads(
    delivery_alias: str, event_ids: Collection[int], raw_rows: Sequence[Any], *, with_cancelled: bool = False
) -> dict[int, Payload]:
    """Return the result of `read_payloads()` for rows that have been read from the delivery database."""
    rows = list(map(_PayloadRow._make, raw_rows))
    payloads = {event_id: Payload("", "", None) for event_id in set(event_ids) - {row.id for row in rows}}
    stored_days = {row.tenant_id: row.retention_days for row in rows}
    days = get_scheduler_state().backoffs.payloads.look_up(
        delivery_alias, stored_days, lambda tenant: resolve_retention_days(tenant, stored_days[tenant])
    )
    sequence_key = b""
    if any(row.sequence is not None for row in rows):
        sequence_key = get_or_create_key(delivery_alias, rows[0].first_key_half, rows[0].second_key_half)
    by_outbox: dict[str, list[_PayloadRow]] = {}
    for row in rows:
        if row.tenant_id not in days:
            continue
        body = None if row.body is None else bytes(row.body)
        stored = (body, row.context, row.traceparent, row.tracestate, row.attributes, row.is_cancelled)
        payloads[row.id] = _build_payload(row, stored, days, sequence_key)
        if row.body is None and row.outbox_alias is not None and row.outbox_alias != delivery_alias:
            by_outbox.setdefault(row.outbox_alias, []).append(row)
    for outbox_alias, outbox_rows in by_outbox.items():
        bodies = (
            _build_replay_bodies(delivery_alias, outbox_rows)
            if outbox_alias == REPLAY_COPY_ALIAS
            else _read_outbox_bodies(outbox_alias, outbox_rows)
        )
        for row in outbox_rows:
            if row.id in bodies:
                payloads[row.id] = _build_payload(row, bodies[row.id], days, sequence_key)
            else:
                del payloads[row.id]
    return {key: payload for key, payload in payloads.items() if with_cancelled or not payload.is_cancelled}


def _build_replay_bodies(delivery_alias: str, copies: Sequence[_PayloadRow]) -> Bodies:
    """Build the bodies of replay copies. A copy is omitted if its original is temporarily unavailable."""
    originals = read_payloads(delivery_alias, {row.replay_of for row in copies}, with_cancelled=True)
    return {
        row.id: (
            _build_replay_body(row, original),
            None,  # The original's body has its context already.
            original.traceparent,
            original.tracestate,
            original.attributes,
            original.is_cancelled,
        )
        for row in copies
        if (original := originals.get(row.replay_of))
    }


def _build_replay_body(copy: _PayloadRow, original: Payload) -> bytes | None:
    if not original.body or original.is_undecodable:
        return original.body
    return build_replay_envelope(
        original.body, original_id=original.event_id, id=copy.public_id, replay=copy.replay.encode()
    )


_READ_OUTBOX_BODIES = """
    SELECT id, event_id, body, context, traceparent, tracestate, attributes, cancelled_at IS NOT NULL
    FROM webhooks_app_outboxentry
    WHERE id IN %(ids)s
"""


def _read_outbox_bodies(outbox_alias: str, rows: Sequence[_PayloadRow]) -> Bodies:
    """Read bodies from another outbox database. Return an empty result if it is unavailable."""
    try:
        with open_cursor(outbox_alias) as tx:
            tx.execute(_READ_OUTBOX_BODIES, {"ids": [row.outbox_id for row in rows]})
            stored: dict[tuple[int, str], Any] = {
                (key, event_id): (bytes(body), *rest) for key, event_id, body, *rest in tx.fetchall()
            }
        # A former primary lacks the events that another worker has fanned out from the new one.
        found = [row for row in rows if (row.outbox_id, row.public_id) in stored]
        if len(found) < len(rows) and is_read_only(outbox_alias):
            rows = found
    except (DatabaseError, InterfaceError, ConnectionDoesNotExist) as error:
        if outbox_alias in connections:
            close_if_broken(outbox_alias, error)  # The next query reconnects.
        return {}
    removed = (None, None, None, None, None, False)
    return {row.id: stored.get((row.outbox_id, row.public_id), removed) for row in rows}


def _build_payload(
    row: _PayloadRow, stored: StoredBody, days: Mapping[str | None, int], sequence_key: bytes
) -> Payload:
    body, context, traceparent, tracestate, attributes, is_cancelled = stored
    try:
        body = body and decode_body(body)
    except UndecodableError as error:
        if _log_limiter.allow(str(error)):
            logger.error("The stored body of event %s cannot be decoded, because %s.", row.public_id, error)
    else:
        body = body and add_type_version(body, attributes)
        if body and (event := row.get_numbered_event()):
            body = add_sequence_id(sequence_key, event, body)
            attributes = add_subject_sequence_id(sequence_key, event, attributes)
        elif body and row.needs_backfill_mark:
            body = add_backfill_mark(body)
        body = body and add_context(body, context)
    return Payload(
        row.public_id,
        row.type,
        body,
        retention_days=days[row.tenant_id],
        partner_id=row.partner_id,
        traceparent=traceparent,
        tracestate=tracestate,
        attributes=attributes,
        subject=row.subject,
        environment=row.environment,
        replay=row.replay,
        is_cancelled=bool(is_cancelled or row.is_cancelled),
        tenant_id=row.tenant_id,
        about_endpoint_id=row.about_endpoint_id,
    )
