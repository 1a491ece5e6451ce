"""The periodic sweep, which runs in one worker at a time every few seconds.

The names of the Celery task and the metrics call the sweep `tick`.
"""

from dataclasses import replace
from datetime import datetime, timedelta

from ..core.health import count_due_warnings, get_next_warning_time
from ..core.policies import Policy
from ..db.locks import SWEEP_LOCK, set_lock_value, try_lock
from ..db.transactions import Tx, run_transaction
from ..models import Delivery, EndpointState
from ..pipeline import announce
from ..pipeline.lease.claim import read_endpoints
from ..pipeline.operational_events import resolve_partners, write_changes
from ..pipeline.states import EPOCH, lock_states
from ..pipeline.totals import update_totals
from ..pipeline.work import HealthChange

# The name of the lock whose `value` is the last endpoint ID that was checked for overlooked deliveries, which
# are deliveries that the endpoint's state row does not account for.
REPAIR_LOCK_NAME = "sweep"
MAX_WARNINGS_PER_SWEEP = 100
MAX_EXPIRED_PER_SWEEP = 100
EXPIRED = EndpointState.DisabledReason.EXPIRED.value
# The number of endpoints that one sweep checks for overlooked deliveries.
ENDPOINTS_PER_SWEEP = 2_000
# The sweep repairs a poll time that is further ahead than this if a delivery is already due.
LATE_POLL_THRESHOLD = timedelta(minutes=1)


def run_sweep(alias: str) -> None:
    """Run the periodic sweep.

    It records a heartbeat for `webhooks_doctor`, repairs missing poll times, disables expired endpoints,
    issues due health warnings and updates the totals.
    """
    announce.report_health_changes(run_transaction(alias, _sweep_endpoints, durable=False, batched=True))
    resolve_partners(alias)
    update_totals(alias)


def _sweep_endpoints(tx: Tx) -> list[HealthChange]:
    now = try_lock(tx, SWEEP_LOCK)
    if now is None:
        return []
    set_lock_value(tx.cursor, SWEEP_LOCK, int(now.timestamp()))
    _repair_poll_times(tx, now)
    return [*_disable_expired(tx, now), *_issue_warnings(tx, now)]


def _disable_expired(tx: Tx, now: datetime) -> list[HealthChange]:
    """Disable the endpoints that have expired."""
    tx.execute(
        """SELECT e.id FROM webhooks_app_endpoint e JOIN webhooks_app_endpointstate s ON s.endpoint_id = e.id
        WHERE e.expires_at <= %s AND s.enabled AND e.deleted_at IS NULL ORDER BY e.expires_at LIMIT %s""",
        [tx.dialect.adapt_datetime(now), MAX_EXPIRED_PER_SWEEP],
    )
    endpoint_ids = [endpoint_id for (endpoint_id,) in tx.fetchall()]
    if not endpoint_ids:
        return []
    # Locked endpoints are left for a later sweep.
    states, changes = lock_states(replace(tx, skip_locked=True), endpoint_ids), list[HealthChange]()
    # Check again under the lock, because an endpoint may have been renewed. Renewing also locks the state
    # row.
    condition, ids = tx.dialect.in_condition("id", endpoint_ids)
    tx.execute(
        f"SELECT id FROM webhooks_app_endpoint WHERE {condition} AND expires_at <= %s",
        [*ids, tx.dialect.adapt_datetime(now)],
    )
    expired_ids = {endpoint_id for (endpoint_id,) in tx.fetchall()}
    for endpoint_id, state in states.rows.items():
        if state.enabled and endpoint_id in expired_ids:
            state.enabled, state.disabled_reason, state.disabled_at = False, EXPIRED, now
            state.generation += 1
            changes.append(HealthChange("webhook.disabled", endpoint_id, EXPIRED, cause="expired", at=now))
    write_changes(tx, changes, now)
    states.save()
    return changes


# Find the endpoints with overlooked deliveries. A delivery is overlooked if it is unclaimed and due earlier
# than its endpoint's state row says, or if it is due now but no poll is scheduled soon. That happens if the
# delivery was written manually, by an older release, or while the state row was locked. Each priority is
# queried in index order, because PostgreSQL may scan the whole table for a plain EXISTS.
_FIRST = """(SELECT 1 FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id AND d.state = 'pending' AND d.priority = {} AND d.due_at < s.until
 AND (d.lease_until IS NULL OR d.lease_until < s.now) ORDER BY d.due_at, d.id LIMIT 1)"""
_MISSED = f"""SELECT s.endpoint_id, COALESCE({", ".join(map(_FIRST.format, Delivery.Priority.values))})
FROM (SELECT endpoint_id, CASE WHEN due_at IS NULL OR due_at > %s
 OR (paused_at IS NULL AND next_at IS NULL)
 OR (paused_at IS NULL AND next_at > %s AND breaker = 'closed' AND (hold_until IS NULL OR hold_until <= %s))
 THEN %s ELSE due_at END AS until, %s AS now
 FROM webhooks_app_endpointstate WHERE endpoint_id > %s ORDER BY endpoint_id LIMIT %s) AS s"""


def _repair_poll_times(tx: Tx, now: datetime) -> None:
    """Mark endpoints with overlooked deliveries as due.

    Each call checks the next range of endpoint IDs. After the last endpoint, it starts again at the first.
    """
    if try_lock(tx, REPAIR_LOCK_NAME) is None:
        return
    tx.execute("SELECT value FROM webhooks_app_pipelinelock WHERE name = %s", [REPAIR_LOCK_NAME])
    (last_id,) = tx.fetchone()
    timestamp = tx.dialect.adapt_datetime(now)
    tx.execute(
        _MISSED,
        [
            timestamp,
            tx.dialect.adapt_datetime(now + LATE_POLL_THRESHOLD),
            timestamp,
            timestamp,
            timestamp,
            last_id,
            ENDPOINTS_PER_SWEEP,
        ],
    )
    rows = tx.fetchall()
    set_lock_value(
        tx.cursor,
        REPAIR_LOCK_NAME,
        max((endpoint_id for endpoint_id, _ in rows), default=0) if len(rows) == ENDPOINTS_PER_SWEEP else 0,
    )
    if missed := [endpoint_id for endpoint_id, has_missed in rows if has_missed]:
        states = lock_states(replace(tx, skip_locked=True), missed)
        for state in states.rows.values():
            state.due_at, state.next_at = EPOCH, now
        states.save()


def _issue_warnings(tx: Tx, now: datetime) -> list[HealthChange]:
    """Issue warnings for endpoints that have been failing for a long time, even without new failures."""
    query = "SELECT endpoint_id FROM webhooks_app_endpointstate WHERE warn_at <= %s ORDER BY warn_at LIMIT %s"
    tx.execute(query, [tx.dialect.adapt_datetime(now), MAX_WARNINGS_PER_SWEEP])
    endpoint_ids = [endpoint_id for (endpoint_id,) in tx.fetchall()]
    if not endpoint_ids:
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
