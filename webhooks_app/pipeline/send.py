"""Step 3 of the path: one request per claimed delivery. No transaction is open here."""

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from json import loads

from django.db import DatabaseError, InterfaceError, connections
from django.utils.connection import ConnectionDoesNotExist

from ..conf import current
from ..core.envelope import replayed
from ..core.formats import MCP, marked
from ..core.ids import format_id, message_id
from ..core.states import AttemptResult
from ..db.dialect import Row
from ..db.transactions import is_passing, reading
from ..destinations import batches, https
from ..destinations.base import Message, Sent, Steps
from ..destinations.config import EndpointConfig
from ..models.event import ORIGINAL
from ..net.request import Request
from ..tenancy import days_of
from . import tracing
from .backoff import Backoff
from .work import ClaimedDelivery, Done, Lease, Payload, leaves_until

# A request may start only when this much of the claim is left beyond its own time limit.
SPARE_SECONDS = 2.0
KEPT_SECONDS = 60.0


def post(request: Request) -> AttemptResult:
    """Send a request and wait for its answer, for those who have a thread for that."""
    if not current().TRACING:
        return https.transport().post(request)
    with tracing.unwatched():
        return https.transport().post(request)


def send_delivery(
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig | None,
    payload: Payload | None,
    *,
    stopping: bool = False,
) -> Steps[Done]:
    """Send one claimed delivery; never raises.

    It is given back unattempted when the claim could lapse before the request ends, when its body cannot be
    read just now (`payload` None) or was put off, or when the process is stopping.
    """
    started = time.monotonic()
    if stopping or not _may_leave(lease, delivery, payload, started):
        return Done(delivery, payload, None, lease.now(started))
    found = _message(lease, delivery, config, payload, started=started)
    if isinstance(found, Sent):
        return Done(delivery, payload, found, lease.now(started))
    if current().TRACING:
        sent = yield from tracing.exchange(found.config, found.message, found.traceparent)
    else:
        sent = yield from https.exchange(found.config, found.message)
    return Done(delivery, payload, sent, lease.now(time.monotonic()))


def send_together(
    lease: Lease,
    deliveries: Sequence[ClaimedDelivery],
    config: EndpointConfig,
    payloads: Mapping[int, Payload],
    *,
    stopping: bool = False,
    in_order: bool = False,
) -> Steps[list[Done]]:
    """Send claimed deliveries of one endpoint to its broker, all at once; otherwise as `send_delivery`.

    With `in_order` nothing is sent behind a failure. Raises OutOfResources when no thread is free in time.
    """
    started, done, ready = time.monotonic(), list[Done](), list[tuple[ClaimedDelivery, _Ready]]()
    held_up: set[str] = set()
    for delivery in deliveries:
        payload = payloads.get(delivery.event_id)
        if stopping or delivery.lane in held_up or not _may_leave(lease, delivery, payload, started):
            if delivery.lane is not None:
                held_up.add(delivery.lane)
            done.append(Done(delivery, payload, None, lease.now(started)))
            continue
        found = _message(lease, delivery, config, payload, started=started)
        if isinstance(found, Sent):
            done.append(Done(delivery, payload, found, lease.now(started)))
        else:
            ready.append((delivery, found))
    if ready:
        messages = [each.message for _, each in ready]
        needed = lease.gates[deliveries[0].endpoint_id].policy.total_timeout + SPARE_SECONDS
        begins_by = started + lease.seconds_left(started) - needed
        if current().TRACING:
            parents = [each.traceparent for _, each in ready]
            answers = yield from tracing.exchange_together(
                config, messages, parents, begins_by=begins_by, in_order=in_order
            )
        else:
            answers = yield from batches.exchange(config, messages, begins_by=begins_by, in_order=in_order)
        now = lease.now(time.monotonic())
        for (delivery, _), sent in zip(ready, answers, strict=True):
            done.append(Done(delivery, payloads.get(delivery.event_id), sent, now))
    return done


def _may_leave(lease: Lease, delivery: ClaimedDelivery, payload: Payload | None, started: float) -> bool:
    """Whether its body is there and the claim holds until the request ends, whatever its receiver does."""
    needed = lease.gates[delivery.endpoint_id].policy.total_timeout + SPARE_SECONDS
    return payload is not None and not payload.is_put_off and lease.seconds_left(started) > needed


@dataclass(slots=True)
class _Ready:
    """A message that may leave."""

    config: EndpointConfig
    message: Message
    traceparent: str | None


def _message(
    lease: Lease,
    delivery: ClaimedDelivery,
    config: EndpointConfig | None,
    payload: Payload | None,
    *,
    started: float,
) -> _Ready | Sent:
    """Return what to send, or the outcome of a delivery that must not leave."""
    now, gate = lease.seconds(started), lease.gates[delivery.endpoint_id]
    if gate.partner_changed:
        return Sent(AttemptResult(error="endpoint_disabled"))
    if payload is None or payload.body is None:
        return Sent(AttemptResult(error="event_unavailable"))
    # The event is from before the tenant belonged to the partner that chose this URL, who must not see it.
    is_foreign = not delivery.is_ping and gate.chosen_by_partner not in (None, payload.partner_id)
    if is_foreign or now >= leaves_until(delivery, gate, payload):
        return Sent(AttemptResult(error="event_unavailable"))
    if config is None:
        return Sent(AttemptResult(error="endpoint_deleted"))
    try:
        shape = config.shape_at(now if delivery.is_ping else delivery.created)
        content = payload.content(shape)
    except ValueError:  # nobody but a hand in the table makes such a body
        return Sent(AttemptResult(error="event_unavailable"))
    if delivery.dead_letter is not None:
        content = marked(content, loads(delivery.dead_letter))
    is_mcp = shape.format == MCP
    message = Message(
        event_id=message_id(config.public_id, delivery.id, payload.type) if is_mcp else payload.event_id,
        event_type=payload.type,
        content=content,
        attempt_id=format_id("att", lease.attempt_id(delivery)),
        number=delivery.number,
        timestamp=int(now),
        key=_key(delivery, config, payload),
    )
    if delivery.trigger == "manual":  # a broker must not take it for the same event come again
        message.unique = f"{message.event_id}/{message.attempt_id}"
    elif delivery.started > delivery.created:  # a replay is new to the broker, its retries are not
        message.unique = f"{message.event_id}/{delivery.started:.3f}"
    return _Ready(config, message, payload.traceparent)


def _key(delivery: ClaimedDelivery, config: EndpointConfig, payload: Payload) -> str:
    """Return what the order of events goes by: all of an endpoint, those of a lane, or of a subject."""
    if delivery.lane is None:
        return payload.subject or ""
    return delivery.lane or config.public_id


def lost(lease: Lease, delivery: ClaimedDelivery, payload: Payload | None) -> Done:
    """Return the outcome of a delivery whose worker died again and again."""
    return Done(delivery, payload, Sent(AttemptResult(error="worker_lost")), lease.claimed_at)


class Configs:
    """Endpoint configurations by key and revision, for a minute: they hold secrets that are open."""

    def __init__(self, size: int = 4096) -> None:
        self._size = size
        self._known: dict[int, EndpointConfig] = {}
        # When each was read; the oldest come first, as above.
        self._read_at: dict[int, float] = {}

    def missing(self, revisions: Mapping[int, int]) -> list[int]:
        """Return the endpoints whose configuration is unknown, of another revision or a minute old."""
        self.forget_old()
        return [
            endpoint_id
            for endpoint_id, revision in revisions.items()
            if (known := self._known.get(endpoint_id)) is None or known.revision != revision
        ]

    def add(self, configs: Mapping[int, EndpointConfig]) -> None:
        """Keep these; the oldest make room."""
        now = time.monotonic()
        for endpoint_id, config in configs.items():
            self._forget(endpoint_id)
            self._known[endpoint_id], self._read_at[endpoint_id] = config, now
        while len(self._known) > self._size:
            self._forget(next(iter(self._known)))

    def forget_old(self) -> None:
        """Forget those that were read a minute ago."""
        oldest = time.monotonic() - KEPT_SECONDS
        for endpoint_id in list(takewhile(lambda key: self._read_at[key] < oldest, self._known)):
            self._forget(endpoint_id)

    def _forget(self, endpoint_id: int) -> None:
        self._known.pop(endpoint_id, None)
        self._read_at.pop(endpoint_id, None)

    def get(self, endpoint_id: int) -> EndpointConfig | None:
        """Return the configuration of an endpoint."""
        return self._known.get(endpoint_id)


_retention_lookups = Backoff[str | None]("the loading of payloads")
# The body (None: gone) and the `traceparent` of its emit, by the event's key.
StoredBody = tuple[bytes | None, str | None]
Bodies = dict[int, StoredBody]

_JOINED = """SELECT e.id, e.public_id, e.type, COALESCE(e.body, o.body), e.outbox_alias, e.outbox_id,
e.tenant_id, (SELECT t.retention_days FROM webhooks_app_tenant t WHERE t.id = e.tenant_id),
e.replay_of, e.replay, e.partner_id, o.traceparent,
COALESCE(e.subject, e.owner_kind || '/' || e.owner_id), e.environment
FROM webhooks_app_event e LEFT JOIN webhooks_app_outboxentry o ON o.id = e.outbox_id AND e.outbox_alias = %s
AND o.event_id = e.public_id WHERE {}"""


def read_payloads(alias: str, event_ids: Collection[int]) -> dict[int, Payload]:
    """Return what each event (by key) sends; one query, and one for each further outbox database.

    An event whose row or body is gone has `body` None; an outbox that was set back, so that the key is now
    another event's, counts as gone. An outbox database that does not answer, or that the settings do not name
    any more, leaves its events and their copies out, so that they are tried again. The same applies to the
    events of a tenant whose retention period cannot be looked up.
    """
    with reading(alias) as tx:
        condition, values = tx.dialect.among("e.id", sorted(event_ids))
        tx.execute(_JOINED.format(condition), [alias, *values])
        rows = tx.rows()
    payloads = {event_id: Payload("", "", None) for event_id in event_ids}
    stored_days = {row[6]: row[7] for row in rows}
    days = _retention_lookups.look_up(alias, stored_days, lambda tenant: days_of(tenant, stored_days[tenant]))
    elsewhere: dict[str, list[Row]] = {}
    for row in rows:
        if row[6] not in days:
            del payloads[row[0]]
            continue
        payloads[row[0]] = _payload(row, (None if row[3] is None else bytes(row[3]), row[11]), days)
        if row[3] is None and row[4] is not None and row[4] != alias:
            elsewhere.setdefault(row[4], []).append(row)
    for outbox_alias, waiting in elsewhere.items():
        bodies = _copied(alias, waiting) if outbox_alias == ORIGINAL else _stored(outbox_alias, waiting)
        for row in waiting:
            if row[0] in bodies:
                payloads[row[0]] = _payload(row, bodies[row[0]], days)
            else:
                del payloads[row[0]]
    return payloads


def _copied(alias: str, copies: Sequence[Row]) -> Bodies:
    """Put the bodies of copies together; those whose original cannot be read just now are left out."""
    originals = read_payloads(alias, {row[8] for row in copies})
    return {
        row[0]: (
            original.body
            and replayed(original.body, original_id=original.event_id, id=row[1], replay=row[9].encode()),
            original.traceparent,
        )
        for row in copies
        if (original := originals.get(row[8]))
    }


_STORED = "SELECT id, event_id, body, traceparent FROM webhooks_app_outboxentry WHERE {}"


def _stored(outbox_alias: str, rows: Sequence[Row]) -> Bodies:
    """Read bodies from another database; none at all when it does not answer."""
    try:
        with reading(outbox_alias) as tx:
            condition, values = tx.dialect.among("id", sorted(row[5] for row in rows))
            tx.execute(_STORED.format(condition), values)
            found = {(row[0], row[1]): (bytes(row[2]), row[3]) for row in tx.rows()}
    except (DatabaseError, InterfaceError, ConnectionDoesNotExist) as error:
        if outbox_alias in connections:
            is_passing(outbox_alias, error)  # a lost connection is dialled anew by the next look
        return {}
    return {row[0]: found.get((row[5], row[1]), (None, None)) for row in rows}


def _payload(row: Row, found: StoredBody, days: Mapping[str | None, int]) -> Payload:
    body, traceparent = found
    return Payload(
        row[1],
        row[2],
        body,
        retention_days=days[row[6]],
        partner_id=row[10],
        traceparent=traceparent,
        subject=row[12],
        environment=row[13],
        replay=row[9],
    )
