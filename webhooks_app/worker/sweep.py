"""The periodic sweep, which runs in one worker at a time every few seconds.

The names of the Celery task and the metrics call the sweep `tick`.
"""

import logging
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from functools import partial

from ..core.retries.health import count_due_warnings, get_next_warning_time
from ..core.retries.policies import Policy
from ..db.locks import SWEEP_LOCK, record_sweep, try_lock
from ..db.transactions import Tx, run_transaction
from ..models import EndpointState
from ..pipeline.lease.claim import read_endpoints
from ..pipeline.record.outages import are_failures_excused
from ..pipeline.reporting import announce
from ..pipeline.reporting.operational_events import filter_unresolved_events, resolve_partners, write_changes
from ..pipeline.scheduling.repair import repair_poll_times
from ..pipeline.scheduling.states import lock_states, mark_disabled
from ..pipeline.statistics.totals import are_totals_behind, update_totals
from ..pipeline.work import HealthChange

logger = logging.getLogger("webhooks_app.pipeline")

MAX_WARNINGS_PER_SWEEP = 100
MAX_EXPIRED_PER_SWEEP = 100
EXPIRED = EndpointState.DisabledReason.EXPIRED.value
MAX_LOGGED_REPAIRS = 10


def run_sweep(delivery_alias: str, may_write: Callable[[], bool] = lambda: True) -> None:
    """Run the periodic sweep.

    It records a heartbeat for `webhooks_doctor`, repairs missing poll times, disables expired endpoints,
    issues due health warnings and updates the totals. It does nothing unless `may_write` returns True. That
    function runs in the sweep's transaction, so its query costs an idle worker no further one.
    """
    sweep = partial(_sweep_endpoints, may_write=may_write)
    repaired_ids, changes, follow_ups = run_transaction(delivery_alias, sweep, durable=False, batched=True)
    if repaired_ids:
        logger.warning(
            "The periodic sweep found overlooked deliveries at %d endpoints (primary keys include %s) and "
            "scheduled them. This is expected only after a manual change to the tables.",
            len(repaired_ids),
            repaired_ids[:MAX_LOGGED_REPAIRS],
        )
    announce.report_health_changes(changes)
    for follow_up in follow_ups:
        follow_up()


def _sweep_endpoints(
    tx: Tx, may_write: Callable[[], bool]
) -> tuple[list[int], list[HealthChange], list[Callable[[], object]]]:
    """Return the IDs of the repaired endpoints, the health changes, and the steps to run after the commit.

    Those steps are checked here, so that the sweep of an idle installation is a single transaction.
    """
    now = try_lock(tx, SWEEP_LOCK) if may_write() else None
    if now is None:
        return [], [], []
    record_sweep(tx, now)
    follow_ups: list[Callable[[], object]] = []
    if filter_unresolved_events().exists():
        follow_ups.append(resolve_partners)
    if are_totals_behind(now):
        follow_ups.append(update_totals)
    return repair_poll_times(tx, now), [*_disable_expired(tx, now), *_issue_warnings(tx, now)], follow_ups


_FIND_EXPIRED_ENDPOINTS = """
    SELECT e.id
    FROM webhooks_app_endpoint e
    JOIN webhooks_app_endpointstate s ON s.endpoint_id = LOOKUP(e.id)
    WHERE e.expires_at <= %(now)s
        AND s.enabled
        AND e.deleted_at IS NULL
    ORDER BY e.expires_at
    LIMIT %(limit)s
"""


def _disable_expired(tx: Tx, now: datetime) -> list[HealthChange]:
    """Disable the endpoints that have expired."""
    tx.execute(_FIND_EXPIRED_ENDPOINTS, {"now": now, "limit": MAX_EXPIRED_PER_SWEEP})
    endpoint_ids = [endpoint_id for (endpoint_id,) in tx.fetchall()]
    if not endpoint_ids:
        return []
    # Locked endpoints are left for a later sweep.
    states, changes = lock_states(replace(tx, skip_locked=True), endpoint_ids), list[HealthChange]()
    # Check again under the lock, because an endpoint may have been renewed. Renewing also locks the state
    # row.
    tx.execute(
        "SELECT id FROM webhooks_app_endpoint WHERE id IN %(ids)s AND expires_at <= %(now)s",
        {"ids": endpoint_ids, "now": now},
    )
    expired_ids = {endpoint_id for (endpoint_id,) in tx.fetchall()}
    for endpoint_id, state in states.rows.items():
        if state.enabled and endpoint_id in expired_ids:
            mark_disabled(state, EXPIRED, now)
            changes.append(HealthChange("webhook.disabled", endpoint_id, EXPIRED, cause="expired", at=now))
    write_changes(tx, changes, now)
    states.save()
    return changes


_FIND_DUE_WARNINGS = """
    SELECT endpoint_id
    FROM webhooks_app_endpointstate
    WHERE warn_at <= %(now)s
    ORDER BY warn_at
    LIMIT %(limit)s
"""


def _issue_warnings(tx: Tx, now: datetime) -> list[HealthChange]:
    """Issue warnings for endpoints that have been failing for a long time, even without new failures."""
    tx.execute(_FIND_DUE_WARNINGS, {"now": now, "limit": MAX_WARNINGS_PER_SWEEP})
    endpoint_ids = [endpoint_id for (endpoint_id,) in tx.fetchall()]
    if not endpoint_ids or are_failures_excused():
        return []
    # Locked endpoints are left for a later sweep.
    states, changes = lock_states(replace(tx, skip_locked=True), endpoint_ids), list[HealthChange]()
    for endpoint in read_endpoints(states, hold_on_error=True):
        if endpoint.enabled:
            changes += _update_warnings(endpoint.state, endpoint.policy, now)
        else:
            endpoint.state.warn_at = None
    write_changes(tx, changes, now)
    states.save()
    return changes


def _update_warnings(state: EndpointState, policy: Policy, now: datetime) -> list[HealthChange]:
    changes = []
    due_count, rule = count_due_warnings(policy, state.health, now), policy.auto_disable
    if due_count > state.warnings and rule is not None:
        since = state.failing_from or state.first_failure_at or now
        data = {
            "failing_since": since,
            "progress": rule.warnings[due_count - 1],
            "failures": state.consecutive_failures,
        }
        cause = f"{since.timestamp()}:{due_count}"
        changes.append(
            HealthChange("webhook.warned", state.endpoint_id, "failing", data, cause=cause, at=now)
        )
        state.warnings = due_count
    state.warn_at = get_next_warning_time(policy, state.health, state.warnings)
    return changes
