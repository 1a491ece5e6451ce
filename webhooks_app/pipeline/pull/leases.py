"""Find the deliveries that a consumer still holds, and extend or release their leases.

A message's ID is the same in every pull. Its lease ID also contains the pull's token, so it no longer matches
once the delivery has been offered again.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from ...conf import current
from ...core.ids import delivery_id
from ...core.pull import extend_deadline, format_lease_id, is_extended
from ...db.transactions import Tx
from ..deliveries.ordering import read_leased_ids
from ..lease.candidates import LeasedRow, read_leases
from ..lease.claim import lock_endpoints
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.states import request_states
from ..work import ClaimedDelivery

_SET_DEADLINE: Final = "UPDATE webhooks_app_delivery SET lease_until = %(until)s WHERE id IN %(ids)s"
# The token stays, so that a late acknowledgment still applies.
_RELEASE: Final = """
    UPDATE webhooks_app_delivery
    SET lease_until = NULL,
        max_offer_size = %(max_offer_size)s
    WHERE id IN %(ids)s
"""


def get_public_id(delivery: ClaimedDelivery) -> str:
    """Return the ID by which a consumer acknowledges a delivery."""
    return delivery_id(delivery.id, datetime.fromtimestamp(delivery.created, UTC))


def read_held(tx: Tx, endpoint: EndpointSnapshot, keys: Mapping[str, int]) -> dict[str, LeasedRow]:
    """Return the deliveries that still have these leases, even expired ones, by lease ID and in its order.

    `keys` maps each lease ID to the primary key that it contains.
    """
    held = {
        format_lease_id(get_public_id(row.delivery), row.token): row
        for row in read_leases(tx, endpoint, set(keys.values()))
        if row.token and row.until is not None
    }
    return {lease_id: held[lease_id] for lease_id in keys if lease_id in held}


def list_groups(tx: Tx, rows: Collection[LeasedRow]) -> list[list[int]]:
    """Return the IDs of these deliveries, with the others that were pulled with them in an ordering group.

    Each list is one group in its order, or one unordered delivery.
    """
    deliveries = [row.delivery for row in rows]
    lanes = {(delivery.endpoint_id, delivery.lane) for delivery in deliveries if delivery.lane is not None}
    return [*read_leased_ids(tx, lanes), *([delivery.id] for delivery in deliveries if delivery.lane is None)]


def release_deliveries(tx: Tx, ids: Sequence[int], *, max_offer_size: int | None) -> None:
    """End the leases of deliveries, and set the size of their next offer."""
    tx.execute(_RELEASE, {"ids": ids, "max_offer_size": max_offer_size})


def extend_leases(tx: Tx, endpoint_id: int, keys: Mapping[str, int], seconds: int) -> list[str]:
    """Extend the leases that are still held, and return the IDs of those whose request is granted.

    An ordering group is extended as a whole, so that no other consumer gets one of its earlier events.
    """
    states, endpoints = lock_endpoints(request_states(tx, [endpoint_id]))
    if not endpoints:
        return []
    requested = states.now + timedelta(seconds=seconds)
    held = read_held(tx, endpoints[0], keys)
    rows_by_deadline: dict[datetime, list[LeasedRow]] = {}
    extended_ids = []
    for lease_id, row in held.items():
        offered_at, until = get_offer_times(row, states.now)
        deadline = extend_deadline(until, requested=requested, offered_at=offered_at)
        rows_by_deadline.setdefault(deadline, []).append(row)
        if is_extended(deadline, seconds, states.now):
            extended_ids.append(lease_id)
    for deadline, rows in rows_by_deadline.items():
        ids = [key for group in list_groups(tx, rows) for key in group]
        tx.execute(_SET_DEADLINE, {"until": deadline, "ids": ids})
    return extended_ids


def get_offer_times(row: LeasedRow, now: datetime) -> tuple[datetime, datetime]:
    """Return when a delivery was pulled, and when its lease ends, which is `now` if it was released."""
    until = now if row.until is None else datetime.fromtimestamp(row.until, UTC)
    if row.offered_at is None:
        return until - timedelta(seconds=current().PULL_ACK_SECONDS), until
    return datetime.fromtimestamp(row.offered_at, UTC), until
