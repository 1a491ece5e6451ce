"""Lease the oldest deliveries of a pull endpoint to a consumer."""

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from heapq import merge
from itertools import chain
from typing import Final

from ...conf import current
from ...core.pull import MAX_LIMIT, NOT_POLLED, choose_offer, spend_credit
from ...db.transactions import Tx
from ...runtime.ids import new_lease_token
from ..lease.candidates import find_candidates
from ..lease.claim import lock_endpoints, track_pause
from ..record.endpoints import Recorded
from ..reporting.operational_events import write_changes
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.states import States, request_states
from ..work import ClaimedDelivery, HealthChange, Lease, SendGroup
from .record import find_expired, record_timeouts

# A search is repeated if it finished, descheduled or timed out deliveries, because others may follow them.
MAX_SEARCHES: Final = 5

_CLAIM_DELIVERIES: Final = """
    UPDATE webhooks_app_delivery
    SET lease_token = %(token)s,
        lease_until = %(until)s,
        offered_at = %(now)s,
        due_at = COALESCE(due_at, %(now)s)
    WHERE id IN %(ids)s
"""
_SAVE_CREDIT: Final = """
    UPDATE webhooks_app_endpointstate
    SET offer_credit = %(credit)s
    WHERE endpoint_id = %(endpoint)s
"""


@dataclass(slots=True)
class PullResult:
    """A consumer's lease, and the earlier offers that had timed out. `endpoint` is None if it was pruned.

    `has_more` means that the last search was cut short, so another one could find deliveries.
    """

    lease: Lease
    endpoint: EndpointSnapshot | None = None
    timeouts: list[Recorded] = field(default_factory=list)
    timed_out: list[ClaimedDelivery] = field(default_factory=list)
    has_more: bool = False


def claim_oldest(tx: Tx, endpoint_id: int, limit: int) -> PullResult:
    """Record the poll, and lease up to `limit` deliveries unless the endpoint is disabled or held."""
    states, endpoints = lock_endpoints(request_states(tx, [endpoint_id]))
    now = states.now
    until = now + timedelta(seconds=current().PULL_ACK_SECONDS)
    lease = Lease(token=new_lease_token(), claimed_at=now, until=until, monotonic_start=states.monotonic)
    if not endpoints:
        return PullResult(lease)
    # Offers are not listed in the state row, so the search must always expect expired ones.
    endpoint = replace(endpoints[0], has_expired_claim=True, max_batch_size=limit)
    pull = PullResult(lease, endpoint)
    if not endpoint.enabled or endpoint.partner_changed:
        return pull
    lease.endpoints = {endpoint_id: endpoint}
    lease.changes = _record_poll(states, endpoint)
    if not endpoint.is_paused_or_suspended:
        _lease_offer(tx, pull, endpoint, now)
    return pull


def _lease_offer(tx: Tx, pull: PullResult, endpoint: EndpointSnapshot, now: datetime) -> None:
    lease = pull.lease
    groups = _find_groups(tx, pull, endpoint, now)
    oldest = list(merge(*groups, key=lambda delivery: delivery.event_id))  # Each group keeps its order.
    credit = 0 if pull.timeouts else endpoint.state.offer_credit
    if offer := choose_offer(oldest, limit=endpoint.max_batch_size, credit=credit, timed_out=pull.timed_out):
        ids = [delivery.id for delivery in offer]
        tx.execute(_CLAIM_DELIVERIES, {"token": lease.token, "until": lease.until, "now": now, "ids": ids})
        lease.groups = (tuple(offer),)
    credit = spend_credit(credit, offer)
    if credit != endpoint.state.offer_credit:  # The search may have changed the rest of the row.
        tx.execute(_SAVE_CREDIT, {"credit": credit, "endpoint": endpoint.endpoint_id})


def _record_poll(states: States, endpoint: EndpointSnapshot) -> tuple[HealthChange, ...]:
    state = endpoint.state
    now = states.now
    track_pause(endpoint, now)
    state.polled_at = now
    changes: tuple[HealthChange, ...] = ()
    if state.health_warning == NOT_POLLED:
        state.health_warning = ""
        state.next_at = now  # A worker starts to watch for the next idle period.
        changes = (
            HealthChange("webhook.recovered", endpoint.endpoint_id, "polled", cause=now.isoformat(), at=now),
        )
        write_changes(states.tx, changes, now)
    states.save()
    return changes


def _find_groups(tx: Tx, pull: PullResult, endpoint: EndpointSnapshot, now: datetime) -> list[SendGroup]:
    """Return the deliveries that can be offered, after recording the timeouts of their earlier offers."""
    endpoint_id = endpoint.endpoint_id
    read_limit = endpoint.max_batch_size
    groups: list[SendGroup] = []
    for _ in range(MAX_SEARCHES):
        candidates = find_candidates(tx, {endpoint_id: read_limit}, pull.lease.endpoints, now)
        pull.lease.failed += tuple(candidates.failed)
        groups = list(chain.from_iterable(candidates.by_endpoint.get(endpoint_id, ())))
        if expired := find_expired(tx, endpoint, groups):
            # A smaller search would find only a part of the deliveries that have timed out together.
            if read_limit == MAX_LIMIT:
                pull.timeouts += record_timeouts(tx, endpoint, expired, now)
                pull.timed_out += [row.delivery for row in expired]
            expired_ids = {row.delivery.id for row in expired}
            groups = [group for group in groups if group[0].id not in expired_ids]
        pull.has_more = bool(expired) or (not groups and endpoint_id in candidates.poll_again)
        if not pull.has_more:
            break
        read_limit = MAX_LIMIT  # A consumer's small limit must not slow the removal of rows that hide others.
    return groups
