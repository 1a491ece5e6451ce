"""What one worker does every few seconds: warnings that are due, alarms that are missing, and totals."""

from dataclasses import replace
from datetime import datetime, timedelta

from ..core.health import next_warning, warnings_due
from ..core.policies import Policy
from ..db.locks import TICK, touch, try_lock
from ..db.transactions import Tx, run_transaction
from ..models import Delivery, EndpointState
from ..pipeline import announce
from ..pipeline.lease.claim import read_gates
from ..pipeline.operational_events import resolve_partners, write_changes
from ..pipeline.states import EPOCH, lock_states
from ..pipeline.totals import add_up
from ..pipeline.work import HealthChange

SWEEP = "sweep"
WARNINGS = 100
EXPIRED_AT_ONCE = 100
EXPIRED = EndpointState.DisabledReason.EXPIRED.value
# So many endpoints a tick looks at for what has no alarm.
SWEPT = 2_000
LONG = timedelta(minutes=1)


def tick(alias: str) -> None:
    """Note for the doctor that a worker looks, give warnings that are due, set alarms that are missing.

    Then add up what was counted.
    """
    announce.changed(run_transaction(alias, _tick, durable=False))
    resolve_partners(alias)
    add_up(alias)


def _tick(tx: Tx) -> list[HealthChange]:
    now = try_lock(tx, TICK)
    if now is None:
        return []
    touch(tx.cursor, TICK, int(now.timestamp()))
    _sweep(tx, now)
    return [*_expire(tx, now), *_warn(tx, now)]


def _expire(tx: Tx, now: datetime) -> list[HealthChange]:
    """Disable endpoints whose time is over."""
    tx.execute(
        """SELECT e.id FROM webhooks_app_endpoint e JOIN webhooks_app_endpointstate s ON s.endpoint_id = e.id
        WHERE e.expires_at <= %s AND s.enabled AND e.deleted_at IS NULL ORDER BY e.expires_at LIMIT %s""",
        [tx.dialect.time(now), EXPIRED_AT_ONCE],
    )
    found = [row[0] for row in tx.rows()]
    if not found:
        return []
    # Endpoints that somebody is busy with come later.
    states, changes = lock_states(replace(tx, skip=True), found), list[HealthChange]()
    # Who renews an endpoint locks its state row, too: only now nobody does.
    condition, ids = tx.dialect.among("id", found)
    tx.execute(
        f"SELECT id FROM webhooks_app_endpoint WHERE {condition} AND expires_at <= %s",
        [*ids, tx.dialect.time(now)],
    )
    over = {row[0] for row in tx.rows()}
    for key, state in states.rows.items():
        if state.enabled and key in over:
            state.enabled, state.disabled_reason, state.disabled_at = False, EXPIRED, now
            state.generation += 1
            changes.append(HealthChange("webhook.disabled", key, EXPIRED, cause="expired", at=now))
    write_changes(tx, changes, now)
    states.save()
    return changes


# Free deliveries that are due before the row says, or by now where it says that there is nothing to do for a
# while: written by hand, by an older version, or while somebody kept the row locked. Each priority is asked
# for its first, in the order of its index: for a simple EXISTS PostgreSQL may read the whole table.
_FIRST = """(SELECT 1 FROM webhooks_app_delivery d
 WHERE d.endpoint_id = s.endpoint_id AND d.state = 'pending' AND d.priority = {} AND d.due_at < s.until
 AND (d.lease_until IS NULL OR d.lease_until < s.now) ORDER BY d.due_at, d.id LIMIT 1)"""
_MISSED = f"""SELECT s.endpoint_id, COALESCE({", ".join(map(_FIRST.format, Delivery.Priority.values))})
FROM (SELECT endpoint_id, CASE WHEN due_at IS NULL OR due_at > %s
 OR (paused_at IS NULL AND next_at IS NULL)
 OR (paused_at IS NULL AND next_at > %s AND breaker = 'closed' AND (hold_until IS NULL OR hold_until <= %s))
 THEN %s ELSE due_at END AS until, %s AS now
 FROM webhooks_app_endpointstate WHERE endpoint_id > %s ORDER BY endpoint_id LIMIT %s) AS s"""


def _sweep(tx: Tx, now: datetime) -> None:
    """Set the alarms of endpoints that have something due and none: the next thousands, and round again."""
    if try_lock(tx, SWEEP) is None:
        return
    tx.execute("SELECT value FROM webhooks_app_pipelinelock WHERE name = %s", [SWEEP])
    moment = tx.dialect.time(now)
    tx.execute(_MISSED, [moment, tx.dialect.time(now + LONG), moment, moment, moment, tx.row()[0], SWEPT])
    rows = tx.rows()
    touch(tx.cursor, SWEEP, max((row[0] for row in rows), default=0) if len(rows) == SWEPT else 0)
    if missed := [row[0] for row in rows if row[1]]:
        states = lock_states(replace(tx, skip=True), missed)
        for state in states.rows.values():
            state.due_at, state.next_at = EPOCH, now
        states.save()


def _warn(tx: Tx, now: datetime) -> list[HealthChange]:
    """Warn of endpoints that fail for long, whether or not more failures come."""
    due = "SELECT endpoint_id FROM webhooks_app_endpointstate WHERE warn_at <= %s ORDER BY warn_at LIMIT %s"
    tx.execute(due, [tx.dialect.time(now), WARNINGS])
    found = [row[0] for row in tx.rows()]
    if not found:
        return []
    # Endpoints that somebody is busy with come later.
    states, changes = lock_states(replace(tx, skip=True), found), list[HealthChange]()
    for gate in read_gates(states, hold_on_error=True):
        if gate.enabled:
            changes += _warnings(gate.state, gate.policy, now)
        else:
            gate.state.warn_at = None
    write_changes(tx, changes, now)
    states.save()
    return changes


def _warnings(state: EndpointState, policy: Policy, now: datetime) -> list[HealthChange]:
    changes = []
    due, rule = warnings_due(policy, state.health, now), policy.auto_disable
    if due > state.warnings and rule is not None:
        since = state.failing_from or state.first_failure_at or now
        data = {
            "failing_since": since,
            "progress": rule.warnings[due - 1],
            "failures": state.consecutive_failures,
        }
        cause = f"{since.timestamp()}:{due}"
        changes.append(
            HealthChange("webhook.warned", state.endpoint_id, "failing", data, cause=cause, at=now)
        )
        state.warnings = due
    state.warn_at = next_warning(policy, state.health, state.warnings)
    return changes
