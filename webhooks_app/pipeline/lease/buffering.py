"""Buffer deliveries for destinations that store a batch as a whole, such as object storage.

The members of a batch are stored in the `batch` column before the first write. After a lost response or a
crash, the same members are sent again, so the stored batch is replaced by an identical one.

Invariant: in an ordering group, the members of a batch precede all other pending rows.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import accumulate, chain
from math import inf
from typing import Final
from uuid import UUID

from ...conf import current
from ...db.transactions import Tx
from ..admission import EndpointSnapshot
from ..work import MAX_BATCH_BYTES, ClaimedDelivery, SendGroup

# Without this interval, each new event would cause the whole buffer to be read again.
BUFFER_POLL_SECONDS: Final = 5.0
# A buffered delivery is sent at least this long before it expires.
EXPIRY_MARGIN_SECONDS: Final = 5.0
# Reading a buffer blocks all of the worker's requests, so one lease reads only a few.
MAX_BUFFERS_PER_LEASE: Final = 2


def find_excess_buffers(limit: int, endpoints: Sequence[EndpointSnapshot], offset: float) -> list[int]:
    """Return the buffering endpoints that exceed `limit`.

    `offset` in [0, 1) sets which ones are served first.
    """
    keys = [
        endpoint.endpoint_id
        for endpoint in endpoints
        if endpoint.buffer_seconds is not None and endpoint.enabled
    ]
    first = int(offset * len(keys))
    return [*keys[first:], *keys[:first]][limit:]


def is_buffering(endpoint: EndpointSnapshot, now: datetime) -> bool:
    """Return whether the endpoint is buffering events and its next poll is soon enough for new ones."""
    next_poll = endpoint.state.next_at
    return (
        bool(endpoint.buffer_seconds)
        and next_poll is not None
        and 0 < (next_poll - now).total_seconds() <= BUFFER_POLL_SECONDS
    )


def build_batch(
    endpoint: EndpointSnapshot, by_priority: Sequence[Sequence[SendGroup]], now: datetime
) -> tuple[SendGroup, float]:
    """Return the next batch, oldest first, and the seconds until the next poll, or 0 to send the batch now.

    A batch is sent when it is full or old enough, contains a retry, or has a delivery that is about to
    expire.
    """
    groups = sorted(chain.from_iterable(by_priority), key=lambda group: (group[0].due or 0.0, group[0].id))
    batch = tuple(chain.from_iterable(groups))[: endpoint.max_batch_size]
    if len(batch) == endpoint.max_batch_size or any(each.batch or each.attempts for each in batch):
        return batch, 0.0
    until = min(
        min(
            each.started + (endpoint.buffer_seconds or 0), _get_expiry(endpoint, each) - EXPIRY_MARGIN_SECONDS
        )
        for each in batch
    )
    return batch, min(max(0.0, until - now.timestamp()), BUFFER_POLL_SECONDS)


def _get_expiry(endpoint: EndpointSnapshot, delivery: ClaimedDelivery) -> float:
    """Return the Unix timestamp at which the delivery expires if it has not been sent."""
    time_to_live, window = endpoint.policy.time_to_live, endpoint.policy.window
    return min(
        delivery.expires or inf,
        inf if time_to_live is None else delivery.started + time_to_live,
        inf if window is None else delivery.started + delivery.held + window,
    )


# A body that is in another database, or is built from an original event, is assumed to have the maximum size.
_BODY_SIZES: Final = """SELECT d.id, COALESCE(length(e.body), length(o.body), %s) FROM webhooks_app_delivery d
LEFT JOIN webhooks_app_event e ON e.id = d.event_id
LEFT JOIN webhooks_app_outboxentry o ON o.id = e.outbox_id AND e.outbox_alias = %s
WHERE {} ORDER BY d.position, d.id"""


def assign_batch(tx: Tx, group: SendGroup, batch: UUID) -> SendGroup:
    """Assign as many deliveries as fit to a new batch, and return them in the order in which they are
    written.

    A batch that is being retried is returned unchanged.
    """
    if group[0].batch is not None or group[0].is_ping:
        return group
    by_id = {delivery.id: delivery for delivery in group}
    condition, ids = tx.dialect.in_condition("d.id", sorted(by_id))
    tx.execute(_BODY_SIZES.format(condition), [current().MAX_BODY_BYTES, tx.alias, *ids])
    sizes = tx.fetchall()
    fitting = sum(total <= MAX_BATCH_BYTES for total in accumulate(size for _, size in sizes))
    members = [key for key, _ in sizes[: max(1, fitting)]]
    condition, ids = tx.dialect.in_condition("id", sorted(members))
    tx.execute(
        f"UPDATE webhooks_app_delivery SET batch = %s WHERE {condition}", [tx.dialect.adapt_uuid(batch), *ids]
    )
    return tuple(by_id[key] for key in members)
