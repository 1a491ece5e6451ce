"""Find and repair state rows that overlook deliveries.

A delivery is overlooked if it is unclaimed and due earlier than its endpoint's state row says, or if it is
due now but no poll is scheduled soon. The pipeline never leaves a row like that, so each repair points to a
manual change of the tables or a bug.
"""

import time
from collections.abc import Collection
from dataclasses import replace
from datetime import datetime

from ...core.passes import get_check_pause
from ...db.locks import read_lock_value, set_lock_value, try_lock
from ...db.transactions import Tx
from ...models import Delivery, EndpointState
from ..statistics.totals import SWEEP_REPAIRS, add_to_total
from .poll_times import LATE_POLL_THRESHOLD, get_active_claims
from .scheduler_state import get_scheduler_state
from .states import EPOCH, lock_states

# The name of the lock whose `value` is the last endpoint ID that was checked.
REPAIR_LOCK_NAME = "sweep"
# The number of endpoints that one sweep checks.
ENDPOINTS_PER_SWEEP = 2_000

# Each priority is queried in index order, because PostgreSQL may scan the whole table for a plain EXISTS.
_FIRST_DUE_TIME = """
    (
        SELECT d.due_at
        FROM webhooks_app_delivery d
        WHERE d.endpoint_id = s.endpoint_id
            AND d.state = 'pending'
            AND d.priority = {priority}
            AND d.due_at < s.until
            AND (d.lease_until IS NULL OR d.lease_until < s.now)
        ORDER BY d.due_at, d.id
        LIMIT 1
    )
"""
_FIRST_BY_PRIORITY = ", ".join(
    _FIRST_DUE_TIME.format(priority=priority) for priority in Delivery.Priority.values
)
_FIND_SUSPECTS = f"""
    SELECT s.endpoint_id, COALESCE({_FIRST_BY_PRIORITY}) IS NOT NULL
    FROM (
        SELECT
            endpoint_id,
            CASE
                WHEN due_at IS NULL
                    OR due_at > %(now)s
                    OR (paused_at IS NULL AND next_at IS NULL)
                    OR (
                        paused_at IS NULL
                        AND next_at > %(late)s
                        AND breaker = 'closed'
                        AND (hold_until IS NULL OR hold_until <= %(now)s)
                    )
                THEN %(now)s
                ELSE due_at
            END AS until,
            %(now)s AS now
        FROM webhooks_app_endpointstate
        WHERE endpoint_id > %(after_id)s
        ORDER BY endpoint_id
        LIMIT %(limit)s
    ) AS s
"""
# A deferred poll accounts for the deliveries that the state row does not know yet.
_READ_FIRST_DUE_TIMES = f"""
    SELECT s.endpoint_id, {_FIRST_BY_PRIORITY}
    FROM (
        SELECT endpoint_id, %(now)s AS until, %(now)s AS now
        FROM webhooks_app_endpointstate
        WHERE endpoint_id IN %(ids)s
    ) AS s
    WHERE NOT EXISTS (SELECT 1 FROM webhooks_app_deferredpoll p WHERE p.endpoint_id = s.endpoint_id)
"""


def repair_poll_times(tx: Tx, now: datetime) -> list[int]:
    """Mark the endpoints with overlooked deliveries as due, count the repairs, and return the endpoint IDs.

    Each call checks the next range of endpoint IDs. After the last endpoint, it starts again at the first.
    The search visits the dead rows of delivered events, so calls are skipped while there are many.
    """
    scheduler = get_scheduler_state()
    started_at = time.monotonic()
    if scheduler.has_many_dead_rows(tx.alias) and started_at < scheduler.next_repair_at:
        return []
    suspect_ids = _find_suspects(tx, now)
    scheduler.next_repair_at = started_at + get_check_pause(time.monotonic() - started_at)
    if not suspect_ids:
        return []
    # Locked endpoints are left for a later sweep.
    states = lock_states(replace(tx, skip_locked=True), suspect_ids)
    repaired_ids = []
    for endpoint_id, earliest in _read_earliest_due_times(tx, states.rows.keys(), now).items():
        state = states.rows[endpoint_id]
        if _hides_delivery(state, earliest, now) or _lacks_poll(state, now):
            state.due_at = EPOCH
            state.next_at = now
            repaired_ids.append(endpoint_id)
    states.save()
    add_to_total(tx, SWEEP_REPAIRS, len(repaired_ids))
    return repaired_ids


def _find_suspects(tx: Tx, now: datetime) -> list[int]:
    """Return the endpoints of the next range that may have overlooked deliveries, without locking them."""
    if try_lock(tx, REPAIR_LOCK_NAME) is None:
        return []
    last_id = read_lock_value(tx, REPAIR_LOCK_NAME)
    late = now + LATE_POLL_THRESHOLD
    tx.execute(_FIND_SUSPECTS, {"now": now, "late": late, "after_id": last_id, "limit": ENDPOINTS_PER_SWEEP})
    rows = dict(tx.fetchall())
    set_lock_value(tx, REPAIR_LOCK_NAME, max(rows, default=0) if len(rows) == ENDPOINTS_PER_SWEEP else 0)
    return [endpoint_id for endpoint_id, is_suspect in rows.items() if is_suspect]


def _read_earliest_due_times(tx: Tx, endpoint_ids: Collection[int], now: datetime) -> dict[int, datetime]:
    """Return the due time of each endpoint's earliest unclaimed delivery, if that delivery is due."""
    tx.execute(_READ_FIRST_DUE_TIMES, {"now": now, "ids": endpoint_ids})
    return {
        endpoint_id: min(due_times)
        for endpoint_id, *by_priority in tx.fetchall()
        if (due_times := list(filter(None, map(tx.dialect.parse_datetime, by_priority))))
    }


def _hides_delivery(state: EndpointState, earliest: datetime, now: datetime) -> bool:
    """Return whether a lease would not read a delivery that is due at `earliest`."""
    # After a claim has expired, the next lease ignores `due_at`.
    has_expired_claim = len(get_active_claims(state, now)) < len(state.claims or {})
    return not has_expired_claim and (state.due_at is None or earliest < state.due_at)


def _lacks_poll(state: EndpointState, now: datetime) -> bool:
    """Return whether an endpoint with a due delivery is not polled soon, although nothing holds it."""
    if state.paused_at is not None:
        return False
    if state.next_at is None:
        return True
    is_held = (
        state.breaker != EndpointState.Breaker.CLOSED
        or (state.hold_until is not None and state.hold_until > now)
        or bool(get_active_claims(state, now))
    )
    return not is_held and state.next_at > now + LATE_POLL_THRESHOLD
