"""Buffer deliveries for destinations that store a batch as a whole, such as object storage.

Before a batch is first sent, its deliveries, called members, are marked with the same value in the `batch`
column. After a lost response or a crash, the same members are sent again, so the destination replaces the
stored batch with an identical batch.

In an ordering group, the members of a batch always come before all other pending deliveries.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import accumulate, chain
from math import inf
from typing import Final
from uuid import UUID

from ...conf import current
from ...db.transactions import Tx
from ..scheduling.admission import EndpointSnapshot
from ..work import MAX_BATCH_BYTES, ClaimedDelivery, SendGroup

# A buffering endpoint is polled at this interval. Otherwise, each new event would cause the whole buffer to
# be read again.
BUFFER_POLL_SECONDS: Final = 5.0
# A buffered delivery is sent at least this long before it expires.
EXPIRY_MARGIN_SECONDS: Final = 5.0
# Reading a buffer blocks all of the worker's requests, so one lease reads only a few buffers.
MAX_BUFFERS_PER_LEASE: Final = 2


def find_excess_buffers(limit: int, endpoints: Sequence[EndpointSnapshot], offset: float) -> list[int]:
    """Return the IDs of the buffering endpoints that must wait for a later lease.

    One lease serves at most `limit` buffering endpoints. `offset`, a random number in [0, 1), selects them.
    """
    endpoint_ids = [
        endpoint.endpoint_id
        for endpoint in endpoints
        if endpoint.buffer_seconds is not None and endpoint.enabled
    ]
    first = int(offset * len(endpoint_ids))
    return [*endpoint_ids[first:], *endpoint_ids[:first]][limit:]


def is_buffering(endpoint: EndpointSnapshot, now: datetime) -> bool:
    """Return whether the endpoint is buffering events and will be polled soon enough for new events."""
    next_poll = endpoint.state.next_at
    return (
        bool(endpoint.buffer_seconds)
        and next_poll is not None
        and 0 < (next_poll - now).total_seconds() <= BUFFER_POLL_SECONDS
    )


def build_batch(
    endpoint: EndpointSnapshot, by_priority: Sequence[Sequence[SendGroup]], now: datetime
) -> tuple[SendGroup, float]:
    """Return the next batch, oldest delivery first, and the seconds to wait before polling again.

    The wait is 0 if the batch must be sent now. That is the case when the batch is full or old enough,
    contains a retry, or has a delivery that is about to expire.
    """
    groups = sorted(chain.from_iterable(by_priority), key=lambda group: (group[0].due or 0.0, group[0].id))
    batch = tuple(chain.from_iterable(groups))[: endpoint.max_batch_size]
    if len(batch) == endpoint.max_batch_size or any(each.batch or each.attempts for each in batch):
        return batch, 0.0
    send_at = min(
        min(
            _get_start(each) + (endpoint.buffer_seconds or 0),
            _get_expiry(endpoint, each) - EXPIRY_MARGIN_SECONDS,
        )
        for each in batch
    )
    return batch, min(max(0.0, send_at - now.timestamp()), BUFFER_POLL_SECONDS)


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


# A body that is in another database, or is built from an original event, is assumed to have the maximum size.
_BODY_SIZES: Final = """SELECT d.id, COALESCE(length(e.body), length(o.body), %(max_size)s)
FROM webhooks_app_delivery d LEFT JOIN webhooks_app_event e ON e.id = d.event_id
LEFT JOIN webhooks_app_outboxentry o ON o.id = e.outbox_id AND e.outbox_alias = %(alias)s
WHERE d.id IN %(ids)s ORDER BY d.position, d.id"""


def assign_batch(tx: Tx, group: SendGroup, batch: UUID) -> SendGroup:
    """Assign as many deliveries as fit to a new batch, and return them in sending order.

    A batch that is being retried is returned unchanged.
    """
    if group[0].batch is not None or group[0].is_ping:
        return group
    by_id = {delivery.id: delivery for delivery in group}
    tx.execute(_BODY_SIZES, {"max_size": current().MAX_BODY_BYTES, "alias": tx.alias, "ids": by_id})
    sizes = tx.fetchall()
    fitting_count = sum(total <= MAX_BATCH_BYTES for total in accumulate(size for _, size in sizes))
    member_ids = [delivery_id for delivery_id, _ in sizes[: max(1, fitting_count)]]
    tx.execute(
        "UPDATE webhooks_app_delivery SET batch = %(batch)s WHERE id IN %(ids)s",
        {"batch": batch, "ids": member_ids},
    )
    return tuple(by_id[delivery_id] for delivery_id in member_ids)
