"""Buffer deliveries for destinations that accept a batch as a whole.

Deliveries with the same value in the `batch` column, called members, are sent together and without others.

- For object storage, the members are marked before their batch is first sent. After a lost response or a
  crash, the same members are sent again, so the destination replaces the stored batch with an identical
  batch. In an ordering group, they always come before all other pending deliveries.
- For an HTTP endpoint, each part of a batch is marked after a failure. See `core.batches`.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import accumulate, chain, takewhile
from math import inf
from typing import Final
from uuid import UUID

from ...conf import current
from ...core.batches import MAX_ARRAY_BYTES
from ...db.transactions import Tx
from ..scheduling.admission import MAX_LEASE_SIZE, EndpointSnapshot
from ..work import ISOLATE_AFTER_EXPIRED_LEASES, MAX_BATCH_BYTES, ClaimedDelivery, SendGroup

# A buffering endpoint is polled at this interval. Otherwise, each new event would cause the whole buffer to
# be read again.
BUFFER_POLL_SECONDS: Final = 5.0
ARRAY_POLL_SECONDS: Final = 1.0
# A buffered delivery is sent at least this long before it expires.
EXPIRY_MARGIN_SECONDS: Final = 5.0
# Reading a buffer blocks all of the worker's requests, so one lease reads only a few buffers.
MAX_BUFFERS_PER_LEASE: Final = 2
# For HTTP endpoints, which are more numerous and usually have smaller buffers, this many deliveries count as
# one buffer.
DELIVERIES_PER_BUFFER: Final = 1_000


def find_excess_buffers(endpoints: Sequence[EndpointSnapshot], offset: float) -> list[int]:
    """Return the IDs of the buffering endpoints that must wait for a later lease.

    `offset`, a random number in [0, 1), selects the endpoints that this lease serves.
    """
    buffering = [
        endpoint for endpoint in endpoints if endpoint.buffer_seconds is not None and endpoint.enabled
    ]
    first = int(offset * len(buffering))
    buffering = [*buffering[first:], *buffering[:first]]
    totals = accumulate(
        endpoint.max_batch_size if endpoint.sends_arrays else DELIVERIES_PER_BUFFER for endpoint in buffering
    )
    return [
        endpoint.endpoint_id
        for endpoint, total in zip(buffering, totals, strict=True)
        if total > MAX_BUFFERS_PER_LEASE * DELIVERIES_PER_BUFFER
    ]


def _get_poll_seconds(endpoint: EndpointSnapshot) -> float:
    return ARRAY_POLL_SECONDS if endpoint.sends_arrays else BUFFER_POLL_SECONDS


def is_buffering(endpoint: EndpointSnapshot, now: datetime) -> bool:
    """Return whether the endpoint is buffering events and will be polled soon enough for new events."""
    next_poll = endpoint.state.next_at
    return (
        bool(endpoint.buffer_seconds)
        and next_poll is not None
        and 0 < (next_poll - now).total_seconds() <= _get_poll_seconds(endpoint)
    )


def build_batch(
    endpoint: EndpointSnapshot, by_priority: Sequence[Sequence[SendGroup]], now: datetime
) -> tuple[SendGroup, float]:
    """Return the next batch, oldest delivery first, and the seconds to wait before polling again.

    The wait is 0 if the batch must be sent now. That is the case when the batch is full or old enough,
    contains a retry, or has a delivery that is about to expire.
    """
    groups = sorted(chain.from_iterable(by_priority), key=lambda group: (group[0].due or 0.0, group[0].id))
    deliveries = tuple(chain.from_iterable(groups))
    if endpoint.sends_arrays and any(map(_get_companions, deliveries)):
        return _select_companions(groups)[: endpoint.max_batch_size], 0.0
    batch = deliveries[: endpoint.max_batch_size]
    if len(batch) == endpoint.max_batch_size or any(each.batch or each.attempts for each in batch):
        return batch, 0.0
    send_at = min(
        min(
            _get_start(each) + (endpoint.buffer_seconds or 0),
            _get_expiry(endpoint, each) - EXPIRY_MARGIN_SECONDS,
        )
        for each in batch
    )
    return batch, min(max(0.0, send_at - now.timestamp()), _get_poll_seconds(endpoint))


def _get_companions(delivery: ClaimedDelivery) -> object:
    """Return a key that all deliveries in an HTTP request must share, or None for an ordinary delivery."""
    # A dead letter has headers of its own, and a delivery that crashes workers must not stop others.
    is_alone = delivery.dead_letter is not None or delivery.lapses >= ISOLATE_AFTER_EXPIRED_LEASES
    return delivery.id if is_alone else delivery.batch


def _select_companions(groups: Sequence[SendGroup]) -> SendGroup:
    """Return the deliveries that can share a request with the first one, without overtaking any other."""
    key = _get_companions(groups[0][0])
    prefixes = (takewhile(lambda delivery: _get_companions(delivery) == key, group) for group in groups)
    return tuple(chain.from_iterable(prefixes))


def _get_start(delivery: ClaimedDelivery) -> float:
    """Return when buffering began. A debounced delivery has the due time of the one that it superseded."""
    return min(delivery.started, delivery.due or inf) if delivery.delayed_until else delivery.started


def _get_expiry(endpoint: EndpointSnapshot, delivery: ClaimedDelivery) -> float:
    """Return the Unix timestamp at which the delivery expires if it has not been sent."""
    time_to_live, window = endpoint.policy.time_to_live, endpoint.policy.window
    return min(
        delivery.expires or inf,
        inf if time_to_live is None else delivery.started + time_to_live,
        inf if window is None else delivery.started + delivery.held + window,
    )


# The size is unknown if a body is in another database, or is built from an original event.
_READ_BODY_SIZES: Final = """
    SELECT d.id, COALESCE(length(e.body), {envelope_size}, %(unknown_size)s)
    FROM webhooks_app_delivery d
    LEFT JOIN webhooks_app_event e ON e.id = LOOKUP(d.event_id)
    LEFT JOIN webhooks_app_outboxentry o
        ON o.id = LOOKUP(e.outbox_id)
        AND e.outbox_alias = %(alias)s
    WHERE d.id IN %(ids)s
    ORDER BY d.position, d.id
"""


def assign_batch(tx: Tx, endpoint: EndpointSnapshot, group: SendGroup, batch: UUID) -> SendGroup:
    """Assign as many deliveries as fit to a new batch, and return them in sending order.

    A stored batch that is being retried is returned unchanged.
    """
    if endpoint.sends_arrays:
        # The exact size is checked before sending. This only limits how many bodies are loaded.
        return _take_fitting(tx, group, MAX_ARRAY_BYTES, unknown_size=MAX_ARRAY_BYTES // MAX_LEASE_SIZE)
    if group[0].batch is not None or group[0].is_ping:
        return group
    members = _take_fitting(tx, group, MAX_BATCH_BYTES, unknown_size=current().MAX_BODY_BYTES)
    mark_members(tx, [delivery.id for delivery in members], batch)
    return members


def mark_members(tx: Tx, delivery_ids: Sequence[int], batch: UUID) -> None:
    """Mark deliveries to be sent together."""
    tx.execute(
        "UPDATE webhooks_app_delivery SET batch = %(batch)s WHERE id IN %(ids)s",
        {"batch": batch, "ids": delivery_ids},
    )


def _take_fitting(tx: Tx, group: SendGroup, max_bytes: int, *, unknown_size: int) -> SendGroup:
    """Return the first deliveries in sending order whose stored bodies fit, but at least one."""
    if len(group) == 1:
        return group
    by_id = {delivery.id: delivery for delivery in group}
    query = _READ_BODY_SIZES.format(envelope_size=tx.dialect.envelope_size_sql("o.body"))
    tx.execute(query, {"unknown_size": unknown_size, "alias": tx.alias, "ids": by_id})
    sizes = tx.fetchall()
    fitting_count = sum(total <= max_bytes for total in accumulate(size for _, size in sizes))
    return tuple(by_id[delivery_id] for delivery_id, _ in sizes[: max(1, fitting_count)])
