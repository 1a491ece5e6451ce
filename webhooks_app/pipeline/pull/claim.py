"""Lease the oldest deliveries of a pull endpoint to a consumer."""

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from heapq import merge
from itertools import chain
from typing import Final

from ...conf import current
from ...core.pull import NOT_POLLED, get_batch_size
from ...db.transactions import Tx
from ...runtime.ids import new_lease_token
from ..lease.candidates import find_candidates
from ..lease.claim import lock_endpoints, track_pause
from ..record.endpoints import Recorded
from ..reporting.operational_events import write_changes
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.states import States, request_states
from ..work import HealthChange, Lease, SendGroup
from .record import record_timeouts

# A search is repeated if it finished, descheduled or timed out deliveries, because others may follow them.
MAX_SEARCHES: Final = 5

_CLAIM_DELIVERIES: Final = """
    UPDATE webhooks_app_delivery
    SET lease_token = %(token)s,
        lease_until = %(until)s,
        due_at = COALESCE(due_at, %(now)s)
    WHERE id IN %(ids)s
"""


@dataclass(slots=True)
class PullResult:
    """A consumer's lease, and the earlier offers that had timed out. `endpoint` is None if it was pruned."""

    lease: Lease
    endpoint: EndpointSnapshot | None = None
    timeouts: list[Recorded] = field(default_factory=list)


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
    if endpoint.is_paused_or_suspended:
        return pull
    groups = _find_groups(tx, pull, endpoint, now)
    oldest = list(merge(*groups, key=lambda delivery: delivery.event_id))  # Each group keeps its order.
    if batch := oldest[: get_batch_size(endpoint.policy, (delivery.step for delivery in oldest), limit)]:
        ids = [delivery.id for delivery in batch]
        tx.execute(_CLAIM_DELIVERIES, {"token": lease.token, "until": until, "now": now, "ids": ids})
        lease.groups = (tuple(batch),)
    return pull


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
    groups: list[SendGroup] = []
    for _ in range(MAX_SEARCHES):
        candidates = find_candidates(tx, {endpoint_id: endpoint.max_batch_size}, pull.lease.endpoints, now)
        pull.lease.failed += tuple(candidates.failed)
        groups = list(chain.from_iterable(candidates.by_endpoint.get(endpoint_id, ())))
        if timeouts := record_timeouts(tx, endpoint, groups, now):
            pull.timeouts += timeouts
            groups = []
        elif groups or endpoint_id not in candidates.poll_again:
            break
    return groups
