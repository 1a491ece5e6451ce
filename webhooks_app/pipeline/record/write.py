"""Pipeline step 4: record the results in one short transaction.

A result is recorded only if its delivery still has the lease's token, even if the lease has expired. If the
delivery has been claimed again, canceled, replayed or erased, the result is dropped.

The lock order is: state rows by endpoint ID, then deliveries, then storage quotas, then attempts.
"""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import chain
from random import random
from typing import Any, NamedTuple
from uuid import UUID

from ...core.matching.narrowing import may_predate_narrowing
from ...core.states import PENDING
from ...db.marks import set_mark
from ...db.transactions import Tx, run_transaction
from ...models.delivery import KEEP_FAILURE_TIME, Delivery
from ..delays.waiting import delay_cancelled
from ..deliveries.unsubscribed import cancel_unsubscribed
from ..lease.buffering import mark_members
from ..scheduling.limits import refund_tokens
from ..scheduling.scheduler_state import get_scheduler_state
from ..scheduling.states import States, request_states
from ..work import Lease, SendResult
from .attempts import count_attempts, insert_attempts
from .endpoints import Recorded, update_endpoints
from .evidence import append_evidence
from .outages import PROXY_MARK
from .outcomes import EvaluatedAttempt, evaluate_result
from .receipts import apply_stored_receipts, fail_unconfirmed_attempts

# The delay for a delivery whose body could not be read.
UNAVAILABLE_BODY_DELAY = timedelta(seconds=10)


class LeaseResults(NamedTuple):
    """The attempts of a lease, and its deliveries that are released without one."""

    lease: Lease
    evaluated: list[EvaluatedAttempt]
    unsent: list[SendResult]


def record_results(
    delivery_alias: str, results_by_lease: Mapping[Lease, Sequence[SendResult]]
) -> list[Recorded]:
    """Record the results of one or more leases in the delivery database `delivery_alias`, in the given order.

    Deliveries that were not attempted are released without using an attempt. Deliveries that another worker
    has claimed since are omitted from the return value, which has one item for each lease.
    """
    leases = [_evaluate_results(lease, results) for lease, results in results_by_lease.items()]
    endpoint_ids = {each.delivery.endpoint_id for results in results_by_lease.values() for each in results}
    reports = run_transaction(
        delivery_alias, lambda tx: write_results(tx, leases, endpoint_ids), skip_locked=True, batched=True
    )
    # Update the leases only after the commit, because a probe is not recorded if the transaction rolls back.
    for recorded in reports:
        recorded.lease.recorded_probe_ids |= recorded.probe_ids
    return reports


def release_lease(delivery_alias: str, lease: Lease) -> None:
    """Release a whole lease that could not be sent. Its deliveries become due again after a short delay."""
    unsent = [
        SendResult(delivery, None, None, lease.claimed_at) for delivery in (*lease.deliveries, *lease.lost)
    ]
    record_results(delivery_alias, {lease: unsent})


def _evaluate_results(lease: Lease, results: Sequence[SendResult]) -> LeaseResults:
    finished = sorted((each for each in results if each.sent is not None), key=lambda each: each.delivery.id)
    # The members of an atomic batch share their jitter, so that they are retried together.
    batch_jitter = random()
    evaluated = []
    for each in finished:
        is_atomic = lease.endpoints[each.delivery.endpoint_id].atomic_batches
        evaluated.append(evaluate_result(lease, each, random_value=batch_jitter if is_atomic else random()))
    return LeaseResults(lease, evaluated, [each for each in results if each.sent is None])


def write_results(tx: Tx, leases: Sequence[LeaseResults], endpoint_ids: set[int]) -> list[Recorded]:
    """Record evaluated results in the caller's transaction. See `record_results()`."""
    scheduler = get_scheduler_state()
    # A row that busy workers lock in turn is never free, so skipping it could last until the lease expires.
    must_wait = any(each.lease.is_half_over(time.monotonic()) for each in leases)
    lock = request_states(tx if must_wait else scheduler.avoid_known_locks(tx, endpoint_ids), endpoint_ids)
    if lock.tx.skip_locked:
        states = lock.wait()
        updates = [_update_deliveries(tx, each, states.rows.keys()) for each in leases]
    else:  # All rows will be locked, so the updates can follow in the same round trip.
        updates = [_update_deliveries(tx, each, endpoint_ids) for each in leases]
        states = lock.wait()
    scheduler.track_locks(tx, endpoint_ids, endpoint_ids - states.rows.keys())
    return _write_updated(states, leases, updates)


def write_locked_results(states: States, leases: Sequence[LeaseResults]) -> list[Recorded]:
    """Like `write_results()`, for a caller that has locked the state rows and has not changed them."""
    updates = [_update_deliveries(states.tx, results, states.rows.keys()) for results in leases]
    return _write_updated(states, leases, updates)


def _write_updated(
    states: States, leases: Sequence[LeaseResults], updates: Sequence[Iterable[Any]]
) -> list[Recorded]:
    """Record the attempts of the deliveries that `_update_deliveries()` returned for each lease."""
    tx = states.tx
    reports = [
        _build_report(states, each, {key for (key,) in rows})
        for each, rows in zip(leases, updates, strict=True)
    ]
    attempts = [each for recorded in reports for each in recorded.attempts]
    _cancel_unsubscribed_failures(states, attempts)
    update_endpoints(states, reports)
    _split_failed_batches(tx, attempts)
    _restart_windows(tx, attempts, states.now)
    fail_unconfirmed_attempts(tx, attempts)
    over_quota = insert_attempts(tx, attempts, states.now)
    append_evidence(tx, attempts, states.now)
    count_attempts(tx, attempts, states.now, over_quota=over_quota)
    for recorded in reports:
        recorded.failed += apply_stored_receipts(tx, recorded.attempts, states.now)
    if any(send_result.lacks_proxy for recorded in reports for send_result in recorded.unsent):
        set_mark(tx, PROXY_MARK, states.now)
    return reports


def _cancel_unsubscribed_failures(states: States, attempts: Sequence[EvaluatedAttempt]) -> None:
    """Cancel the deliveries whose request failed, if their endpoint has unsubscribed from them meanwhile."""
    ids_by_endpoint: dict[int, list[int]] = {}
    for attempt in attempts:
        delivery = attempt.delivery
        if attempt.succeeded or attempt.awaits_receipt or delivery.state != PENDING:
            continue
        if may_predate_narrowing(delivery.created, states.rows[delivery.endpoint_id].narrowed_at):
            ids_by_endpoint.setdefault(delivery.endpoint_id, []).append(delivery.id)
    if cancelled_ids := cancel_unsubscribed(states.tx, ids_by_endpoint, states.now):
        for attempt in attempts:
            if attempt.delivery.id in cancelled_ids:
                attempt.mark_cancelled()


def _split_failed_batches(tx: Tx, attempts: Sequence[EvaluatedAttempt]) -> None:
    """Mark the parts of failed HTTP batches, so that they are retried separately."""
    parts: dict[UUID, list[int]] = {}
    for attempt in attempts:
        if attempt.endpoint.sends_arrays and (part := attempt.retry_batch):
            parts.setdefault(part, []).append(attempt.delivery.id)
    for part, delivery_ids in parts.items():
        mark_members(tx, delivery_ids, part)


def _restart_windows(tx: Tx, attempts: Sequence[EvaluatedAttempt], now: datetime) -> None:
    """Give a new retry window to the deliveries that wait for a converter, and to those behind them."""
    waiting = [attempt.delivery for attempt in attempts if attempt.outcome.restarts_window]
    if unordered_ids := [delivery.id for delivery in waiting if delivery.lane is None]:
        tx.execute(
            "UPDATE webhooks_app_delivery SET started_at = %(now)s WHERE id IN %(ids)s",
            {"now": now, "ids": unordered_ids},
        )
    lanes = {(delivery.endpoint_id, delivery.lane) for delivery in waiting if delivery.lane is not None}
    for endpoint_id, lane in sorted(lanes):
        tx.execute(
            f"""
            UPDATE webhooks_app_delivery
            SET started_at = %(now)s
            WHERE endpoint_id = %(endpoint)s
                AND lane = %(lane)s
                AND state = 'pending'
                AND priority = {Delivery.Priority.ORDERED}
            """,
            {"now": now, "endpoint": endpoint_id, "lane": lane},
        )


def _build_report(states: States, results: LeaseResults, updated_ids: Collection[int]) -> Recorded:
    """Select the attempts whose deliveries still belong to the lease, and release the unsent deliveries."""
    recorded = Recorded(results.lease)
    # With `skip_locked`, a missing row is locked by another transaction. Otherwise its endpoint was pruned.
    if states.tx.skip_locked:
        everything = (*(each.send_result for each in results.evaluated), *results.unsent)
        recorded.unrecorded = [
            send_result for send_result in everything if send_result.delivery.endpoint_id not in states.rows
        ]
    recorded.attempts = [
        each
        for each in results.evaluated
        if each.delivery.endpoint_id in states.rows
        and (each.delivery.id in updated_ids or _is_current_ping(each, states))
    ]
    recorded.unsent = [
        send_result for send_result in results.unsent if send_result.delivery.endpoint_id in states.rows
    ]
    recorded.released = _release(states, results.lease, recorded.unsent)
    return recorded


def _is_current_ping(attempt: EvaluatedAttempt, states: States) -> bool:
    """Return whether the attempt is a ping whose lease still holds the probe token."""
    delivery = attempt.delivery
    return delivery.is_ping and states.rows[delivery.endpoint_id].probe_token == attempt.lease.token


def _update_deliveries(tx: Tx, results: LeaseResults, endpoint_ids: Collection[int]) -> Iterable[Any]:
    """Queue the updates of these endpoints' deliveries that still have the lease's token.

    Each returned row has the ID of an updated delivery.
    """
    now = results.lease.now(time.monotonic())
    token = results.lease.token
    evaluated = [
        attempt
        for attempt in results.evaluated
        if attempt.delivery.endpoint_id in endpoint_ids and not attempt.delivery.is_ping
    ]
    updates = []
    if delivered_ids := [attempt.delivery.id for attempt in evaluated if attempt.succeeded]:
        updates.append(tx.query(_MARK_DELIVERED, {"now": now, "ids": delivered_ids, "token": token}))
    if rows := [_build_undelivered_row(attempt, now) for attempt in evaluated if not attempt.succeeded]:
        values = tx.dialect.values_table(_UNDELIVERED_TYPES, rows)
        ids = [delivery_id for delivery_id, *_ in rows]
        updates.append(tx.query(_UPDATE_UNDELIVERED, {"rows": values, "ids": ids, "token": token}))
    return chain.from_iterable(updates)


_MARK_DELIVERED = f"""
    UPDATE webhooks_app_delivery
    SET state = 'delivered',
        attempts = attempts + 1,
        lapses = 0,
        lease_token = NULL,
        lease_until = NULL,
        due_at = NULL,
        last_error = '',
        finished_at = %(now)s,
        first_delivered_at = COALESCE(first_delivered_at, %(now)s),
        {KEEP_FAILURE_TIME}
    WHERE id IN %(ids)s
        AND lease_token = %(token)s
    RETURNING id
"""

_UNDELIVERED_TYPES = {
    "delivery": "bigint",
    "new_state": "text",
    "error": "text",
    "due": "timestamptz",
    "new_step": "int",
    "new_deferrals": "int",
    "finished": "timestamptz",
    "scheduled": "boolean",
}
# Retries have their own priority, so that retries and new events cannot starve each other.
# A failed probe or manual attempt is not `scheduled`. It changes only the number of attempts and, for a
# probe, `due_at`.
# The condition repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
_UPDATE_UNDELIVERED = f"""
    UPDATE webhooks_app_delivery
    SET attempts = attempts + 1,
        lapses = 0,
        lease_token = NULL,
        lease_until = NULL,
        state = CASE WHEN v.scheduled THEN v.new_state ELSE state END,
        due_at = CASE WHEN v.scheduled THEN v.due ELSE COALESCE(v.due, due_at) END,
        last_error = CASE WHEN v.scheduled THEN v.error ELSE last_error END,
        step = v.new_step,
        deferrals = v.new_deferrals,
        finished_at = CASE WHEN v.scheduled THEN v.finished ELSE finished_at END,
        priority = CASE
            WHEN priority = {Delivery.Priority.LIVE} AND v.scheduled THEN {Delivery.Priority.RETRY}
            ELSE priority
        END
    FROM %(rows)s
    WHERE id = v.delivery
        AND id IN %(ids)s
        AND lease_token = %(token)s
    RETURNING id
"""


class _UndeliveredRow(NamedTuple):
    """A row of `_UNDELIVERED_TYPES`."""

    delivery: int
    new_state: str
    error: str
    due: datetime | None
    new_step: int
    new_deferrals: int
    finished: datetime | None
    scheduled: bool


def _build_undelivered_row(attempt: EvaluatedAttempt, now: datetime) -> _UndeliveredRow:
    outcome = attempt.outcome
    finished_at = None if outcome.state == PENDING else now
    return _UndeliveredRow(
        delivery=attempt.delivery.id,
        new_state=str(outcome.state),
        error=outcome.error,
        due=None if attempt.fails_permanently else attempt.due_at,
        new_step=outcome.step,
        new_deferrals=outcome.deferrals,
        finished=finished_at,
        scheduled=attempt.delivery.trigger == "schedule" or attempt.fails_permanently,
    )


def _release(states: States, lease: Lease, released: Sequence[SendResult]) -> int:
    if not released:
        return 0
    # Delay the deliveries whose body is unavailable, so that they do not fill every following lease.
    delayed_ids = {
        send_result.delivery.id
        for send_result in released
        if send_result.payload is None and send_result.delivery.trigger != "manual"
    }
    ready_ids = {send_result.delivery.id for send_result in released} - delayed_ids
    released_ids = _clear_claims(states.tx, lease, ready_ids, None) | _clear_claims(
        states.tx, lease, delayed_ids, states.now + UNAVAILABLE_BODY_DELAY
    )
    delay_cancelled(states.tx, delayed_ids & released_ids)
    # Refund only deliveries that this lease still held. Manual attempts take no tokens.
    refundable = [
        send_result.delivery
        for send_result in released
        if send_result.delivery.id in released_ids and send_result.delivery.trigger != "manual"
    ]
    refund_tokens(states.tx, lease, refundable, states.rows)
    return len(released_ids)


def _clear_claims(tx: Tx, lease: Lease, ids: Collection[int], due_at: datetime | None) -> set[int]:
    """Release the deliveries that this lease still holds, and return their IDs."""
    if not ids:
        return set()
    tx.execute(
        """
        UPDATE webhooks_app_delivery
        SET lease_token = NULL,
            lease_until = NULL,
            due_at = COALESCE(%(due_at)s, due_at)
        WHERE id IN %(ids)s
            AND lease_token = %(token)s
        RETURNING id
        """,
        {"due_at": due_at, "ids": ids, "token": lease.token},
    )
    return {delivery_id for (delivery_id,) in tx.fetchall()}
