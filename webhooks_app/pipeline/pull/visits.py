"""The only work that workers do for pull endpoints, whose deliveries they never claim.

A worker visits such an endpoint to release its delayed deliveries, to finish those that can no longer be
offered, and to notice that no consumer polls it. While deliveries are pending, the state row's `due_at` is
`EPOCH`, so that new deliveries do not cause further visits.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from ...conf import current
from ...core.pull import NOT_POLLED
from ...db.transactions import Tx
from ...models.delivery import DELAYED, QUEUED_PRIORITIES, Delivery
from ..delays.release import MAX_RELEASED, release_due
from ..lease.candidates import MAX_FINISHED_PER_LEASE, Candidates, finish_unsendable, read_leases
from ..reporting.operational_events import write_changes
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.poll_times import MAX_LIMIT_WAIT
from ..scheduling.states import EPOCH
from ..work import HealthChange

VISIT_INTERVAL: Final = MAX_LIMIT_WAIT
# A visit checks this many of the oldest deliveries of each priority.
MAX_CHECKED: Final = 2_000

_READ_OLDEST: Final = """
    SELECT id, due_at, lease_until, expires_at, occurred_at, COALESCE(started_at, created_at) AS started
    FROM webhooks_app_delivery
    WHERE endpoint_id = %(endpoint)s
        AND priority = %(priority)s
        AND state = 'pending'
    ORDER BY due_at, id
    LIMIT %(checked)s
"""
_FIND_PAST_DEADLINE: Final = f"""
    SELECT id
    FROM ({_READ_OLDEST}) AS oldest
    WHERE (lease_until IS NULL OR lease_until < %(now)s)
        AND (
            due_at <= %(due_by)s
            OR expires_at <= %(now)s
            OR occurred_at <= %(occurred_by)s
            OR started <= %(started_by)s
        )
    LIMIT %(limit)s
"""
_PRIORITIES: Final = ({"priority": "int"}, [(priority,) for priority in Delivery.Priority.values])
_QUEUED_PRIORITIES: Final = ({"priority": "int"}, [(priority,) for priority in QUEUED_PRIORITIES])


def visit_endpoints(
    tx: Tx, endpoints: Sequence[EndpointSnapshot], candidates: Candidates, now: datetime
) -> tuple[HealthChange, ...]:
    """Visit the pull endpoints that are due, set their next poll times and return their health changes.

    The finished deliveries are added to `candidates.failed`.
    """
    due = [
        endpoint
        for endpoint in endpoints
        if endpoint.state.due_at != EPOCH or (endpoint.state.next_at or now) <= now
    ]
    busy_ids = {endpoint.endpoint_id for endpoint in due if _finish_overdue(tx, endpoint, candidates, now)}
    changes = tuple(change for endpoint in due if (change := _warn_if_idle(endpoint, now)))
    write_changes(tx, changes, now)
    # This is a separate loop, because finishing a delivery can create a dead letter for another endpoint.
    for endpoint in due:
        _schedule_visit(tx, endpoint, now, has_more=endpoint.endpoint_id in busy_ids)
    return changes


def _finish_overdue(tx: Tx, endpoint: EndpointSnapshot, candidates: Candidates, now: datetime) -> bool:
    """Release and finish some deliveries whose time has come, and return whether more may follow."""
    if endpoint.enabled and endpoint.is_paused_or_suspended:
        return False
    has_more = _release_delayed(tx, endpoint.endpoint_id, now)
    periods = [period for period in (endpoint.policy.time_to_live, endpoint.policy.window) if period]
    params = {
        "endpoint": endpoint.endpoint_id,
        "now": now,
        "due_by": EPOCH if endpoint.enabled else now,
        "occurred_by": now - timedelta(days=endpoint.retention_days),
        "started_by": now - timedelta(seconds=min(periods)) if periods else EPOCH,
        "checked": MAX_CHECKED,
        "limit": MAX_FINISHED_PER_LEASE,
    }
    ids = [
        delivery_id for (delivery_id,) in tx.query_for_each(_FIND_PAST_DEADLINE, params, _QUEUED_PRIORITIES)
    ]
    deliveries = [row.delivery for row in read_leases(tx, endpoint, ids)]
    return finish_unsendable(tx, candidates, deliveries, endpoint, now=now) or has_more


def _release_delayed(tx: Tx, endpoint_id: int, now: datetime) -> bool:
    """Queue a batch of the delayed deliveries that are due, and return whether it was full."""
    first = tx.query(_READ_OLDEST, {"endpoint": endpoint_id, "priority": DELAYED, "checked": 1})
    is_due = any((tx.dialect.parse_datetime(due_at) or now) <= now for _, due_at, *_ in first)
    return is_due and release_due(tx, [endpoint_id], now) >= MAX_RELEASED


def _get_idle_time(endpoint: EndpointSnapshot) -> datetime | None:
    """Return when the endpoint counts as not polled, or None if it already does or is disabled."""
    state = endpoint.state
    if not endpoint.enabled or state.health_warning == NOT_POLLED:
        return None
    # Creating, enabling and resuming an endpoint set `progress_at`.
    since = max(state.polled_at or EPOCH, state.progress_at or EPOCH)
    return since + timedelta(minutes=current().PULL_IDLE_MINUTES)


def _warn_if_idle(endpoint: EndpointSnapshot, now: datetime) -> HealthChange | None:
    idle_at = _get_idle_time(endpoint)
    if idle_at is None or now < idle_at or endpoint.is_paused_or_suspended:
        return None
    endpoint.state.health_warning = NOT_POLLED
    return HealthChange("webhook.warned", endpoint.endpoint_id, NOT_POLLED, cause=now.isoformat(), at=now)


def _schedule_visit(tx: Tx, endpoint: EndpointSnapshot, now: datetime, *, has_more: bool) -> None:
    state = endpoint.state
    has_pending = tx.query_for_each(
        _READ_OLDEST, {"endpoint": endpoint.endpoint_id, "checked": 1}, _PRIORITIES
    )
    state.due_at = EPOCH if has_pending else None
    if not has_pending and not endpoint.lookup_failed:
        state.blocked_at = None
    if endpoint.enabled and state.paused:
        state.next_at = None
    elif has_pending:
        state.next_at = now if has_more else now + VISIT_INTERVAL
    else:
        idle_at = _get_idle_time(endpoint)
        state.next_at = idle_at and max(idle_at, now + VISIT_INTERVAL)
