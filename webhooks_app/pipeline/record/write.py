"""Pipeline step 4: record the results in one short transaction, fenced by the lease token.

Lock order: endpoint states by ID, then deliveries, then storage quotas, then attempts. Nothing is recorded
for a delivery that no longer has the token, because the lease expired and another worker claimed it.
"""

import time
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from random import random
from typing import Any

from ...core.health import smooth_latency
from ...core.states import PENDING
from ...db.dialect import Dialect
from ...db.transactions import Tx, run_transaction
from ...models import EndpointState
from ...models.delivery import KEEP_FAILURE_TIME
from ..admission import EndpointSnapshot
from ..lease.probes import resume_failed_probes
from ..limits import refund_tokens
from ..operational_events import write_changes, write_failure_events
from ..ordering import schedule_group_heads
from ..scheduler_state import get_scheduler_state
from ..scheduling import get_next_poll_time, release_claim
from ..states import EPOCH, States, request_states
from ..work import ClaimedDelivery, FailedDelivery, HealthChange, Lease, SendResult
from .attempts import count_attempts, insert_attempts
from .evidence import append_evidence
from .outcomes import EvaluatedAttempt, apply_outcomes, evaluate_result
from .receipts import apply_stored_receipts, fail_unconfirmed_attempts

# The delay for a delivery whose body could not be read.
UNAVAILABLE_BODY_DELAY = timedelta(seconds=10)


@dataclass(slots=True)
class Recorded:
    """The attempts, failed deliveries and health changes that one transaction recorded.

    Attributes:
        events: operational events are waiting for fan-out.
        has_poll_time: an endpoint must be polled again, now or later.
        has_more: more deliveries are already due.
        unrecorded: results that were skipped because their endpoints' state rows are locked.
        reported: the delivery IDs of the recorded probes.
    """

    attempts: list[EvaluatedAttempt] = field(default_factory=list)
    released: int = 0
    ended: list[FailedDelivery] = field(default_factory=list)
    changes: list[HealthChange] = field(default_factory=list)
    events: bool = False
    has_poll_time: bool = False
    has_more: bool = False
    unrecorded: list[SendResult] = field(default_factory=list)
    reported: set[int] = field(default_factory=set)


def record_results(alias: str, lease: Lease, done: Sequence[SendResult]) -> Recorded:
    """Record the results of a lease in the delivery database `alias`.

    Deliveries that were not attempted are released without using an attempt. Deliveries that another worker
    has claimed since are omitted from the return value.
    """
    released = [each for each in done if each.sent is None]
    finished = sorted((each for each in done if each.sent is not None), key=lambda each: each.delivery.id)
    # The members of an atomic batch share their jitter, so that they are retried together.
    batch_jitter = random()
    evaluated = []
    for each in finished:
        endpoint = lease.endpoints[each.delivery.endpoint_id]
        evaluated.append(
            evaluate_result(each, endpoint, chance=batch_jitter if endpoint.atomic_batches else random())
        )
    recorded = run_transaction(
        alias, lambda tx: _record(tx, lease, evaluated, released), skip_locked=True, batched=True
    )
    # This follows the commit, because a probe does not count as recorded if the transaction rolls back.
    lease.reported |= recorded.reported
    return recorded


def release_lease(alias: str, lease: Lease) -> None:
    """Release a whole lease that could not be sent. Its deliveries become due again after a short delay."""
    unsent = [
        SendResult(delivery, None, None, lease.claimed_at) for delivery in (*lease.deliveries, *lease.lost)
    ]
    record_results(alias, lease, unsent)


def _record(
    tx: Tx, lease: Lease, evaluated: Sequence[EvaluatedAttempt], released: Sequence[SendResult]
) -> Recorded:
    endpoint_ids = {each.delivery.endpoint_id for each in evaluated} | {
        done.delivery.endpoint_id for done in released
    }
    lock = request_states(tx, endpoint_ids)
    now = lease.now(time.monotonic())
    if tx.skip_locked:
        states = lock.wait()
        written = _update_deliveries(
            tx, lease, [each for each in evaluated if each.delivery.endpoint_id in states.rows], now
        )
    else:  # All rows will be locked, so the update can follow in the same round trip.
        written = _update_deliveries(tx, lease, evaluated, now)
        states = lock.wait()
    # With `tx.skip_locked`, a missing row is locked by another transaction. Otherwise its endpoint has been
    # pruned.
    unrecorded = []
    if missing := endpoint_ids - states.rows.keys():
        results = (*(each.done for each in evaluated), *released)
        unrecorded = [done for done in results if done.delivery.endpoint_id in missing]
        evaluated = [each for each in evaluated if each.delivery.endpoint_id not in missing]
        released = [done for done in released if done.delivery.endpoint_id not in missing]
    owned = [
        each for each in evaluated if each.delivery.id in written or _is_current_ping(each, lease, states)
    ]
    recorded = Recorded(attempts=owned, unrecorded=unrecorded if tx.skip_locked else [])
    recorded.released = _release(states, lease, released)
    update_endpoints(states, lease, recorded, released)
    fail_unconfirmed_attempts(tx, lease, owned)
    over_quota = insert_attempts(tx, lease, owned, states.now)
    append_evidence(tx, lease, owned, states.now)
    count_attempts(tx, lease, owned, states.now, over_quota=over_quota)
    recorded.ended += apply_stored_receipts(tx, lease, owned, states.now)
    return recorded


def _is_current_ping(attempt: EvaluatedAttempt, lease: Lease, states: States) -> bool:
    """Return whether the attempt is a ping whose lease still holds the probe token."""
    return attempt.delivery.is_ping and states.rows[attempt.delivery.endpoint_id].probe_token == lease.token


def _update_deliveries(
    tx: Tx, lease: Lease, evaluated: Sequence[EvaluatedAttempt], now: datetime
) -> set[int]:
    """Update the deliveries that still have the lease's token, and return their IDs."""
    evaluated = [each for each in evaluated if not each.delivery.is_ping]
    delivered = [each.delivery.id for each in evaluated if each.succeeded]
    others = [each for each in evaluated if not each.succeeded]
    updated: set[int] = set()
    if delivered:
        condition, ids = tx.dialect.in_condition("id", delivered)
        timestamp = tx.dialect.adapt_datetime(now)
        tx.execute(
            _DELIVERED.format(condition), [timestamp, timestamp, *ids, tx.dialect.adapt_uuid(lease.token)]
        )
        updated.update(delivery_id for (delivery_id,) in tx.fetchall())
    if others:
        item, values = tx.dialect.values_table(
            _UNDELIVERED_TYPES, [_build_undelivered_row(each, tx.dialect, now) for each in others]
        )
        condition, ids = tx.dialect.in_condition("id", [each.delivery.id for each in others])
        tx.execute(_UNDELIVERED.format(item, condition), [*values, *ids, tx.dialect.adapt_uuid(lease.token)])
        updated.update(delivery_id for (delivery_id,) in tx.fetchall())
    return updated


_DELIVERED = f"""UPDATE webhooks_app_delivery SET state = 'delivered', attempts = attempts + 1, lapses = 0,
lease_token = NULL, lease_until = NULL, due_at = NULL, last_error = '', finished_at = %s,
first_delivered_at = COALESCE(first_delivered_at, %s), {KEEP_FAILURE_TIME}
WHERE {{}} AND lease_token = %s RETURNING id"""

_UNDELIVERED_TYPES = {
    "delivery": "bigint",
    "new_state": "text",
    "error": "text",
    "due": "timestamptz",
    "new_step": "int",
    "new_deferrals": "int",
    "ended": "timestamptz",
    "scheduled": "boolean",
}
# Retries have their own priority, so that retries and new events cannot starve each other.
# A failed attempt outside the schedule changes only the number of attempts and, for a probe, `due_at`.
# The condition repeats the IDs, so that PostgreSQL uses the primary key even with outdated statistics.
_UNDELIVERED = """UPDATE webhooks_app_delivery SET attempts = attempts + 1, lapses = 0,
lease_token = NULL, lease_until = NULL,
state = CASE WHEN v.scheduled THEN v.new_state ELSE state END,
due_at = CASE WHEN v.scheduled THEN v.due ELSE COALESCE(v.due, due_at) END,
last_error = CASE WHEN v.scheduled THEN v.error ELSE last_error END,
step = v.new_step, deferrals = v.new_deferrals,
finished_at = CASE WHEN v.scheduled THEN v.ended ELSE finished_at END,
priority = CASE WHEN priority = 0 AND v.scheduled THEN 1 ELSE priority END
FROM {} WHERE id = v.delivery AND {} AND lease_token = %s RETURNING id"""


def _build_undelivered_row(attempt: EvaluatedAttempt, dialect: Dialect, now: datetime) -> tuple[Any, ...]:
    outcome = attempt.outcome
    ended = None if outcome.state == PENDING else now
    return (
        attempt.delivery.id,
        str(outcome.state),
        outcome.error,
        dialect.adapt_datetime(None if attempt.ends else attempt.due_at),
        outcome.step,
        outcome.deferrals,
        dialect.adapt_datetime(ended),
        attempt.delivery.trigger == "schedule" or attempt.ends,
    )


def _release(states: States, lease: Lease, released: Sequence[SendResult]) -> int:
    # Delay the deliveries whose body is unavailable, so that they do not keep displacing the others.
    delayed = {
        done.delivery.id for done in released if done.payload is None and done.delivery.trigger != "manual"
    }
    ready = {done.delivery.id for done in released} - delayed
    owned = _clear_claims(states.tx, lease, ready, None) | _clear_claims(
        states.tx, lease, delayed, states.now + UNAVAILABLE_BODY_DELAY
    )
    # Refund only deliveries that this lease still held. Manual attempts take no tokens.
    refundable = [
        done.delivery for done in released if done.delivery.id in owned and done.delivery.trigger != "manual"
    ]
    refund_tokens(states.tx, lease, refundable, states.rows)
    return len(owned)


def _clear_claims(tx: Tx, lease: Lease, ids: Collection[int], due_at: datetime | None) -> set[int]:
    """Release the deliveries that this lease still holds, and return their IDs."""
    if not ids:
        return set()
    condition, values = tx.dialect.in_condition("id", sorted(ids))
    tx.execute(
        f"""UPDATE webhooks_app_delivery SET lease_token = NULL, lease_until = NULL,
        due_at = COALESCE(%s, due_at) WHERE {condition} AND lease_token = %s RETURNING id""",
        [tx.dialect.adapt_datetime(due_at), *values, tx.dialect.adapt_uuid(lease.token)],
    )
    return {delivery_id for (delivery_id,) in tx.fetchall()}


# After these changes, sending to the endpoint resumes immediately.
_RESUMING_CHANGES = ("webhook.breaker_closed", "webhook.breaker_half_opened")


def update_endpoints(
    states: States, lease: Lease, recorded: Recorded, released: Sequence[SendResult]
) -> None:
    """Apply the outcomes to the endpoints, and set their next poll times."""
    tx, now, attempts = states.tx, states.now, recorded.attempts
    deliveries = [*(each.delivery for each in attempts), *(done.delivery for done in released)]
    for key, outcomes in _group_by_endpoint(attempts).items():
        state, endpoint = states.rows[key], lease.endpoints[key]
        _update_counters(state, outcomes, now)
        probing = state.probe_token == lease.token
        recorded.changes += apply_outcomes(state, endpoint, outcomes, probing=probing, now=now)
    _finish_probes(
        states, lease, recorded, [delivery for delivery in deliveries if delivery.trigger == "probe"]
    )
    recorded.ended = [
        FailedDelivery.from_claimed(
            each.delivery, str(each.outcome.state), each.outcome.error, each.delivery.number
        )
        for each in attempts
        if each.ends
    ]
    write_changes(tx, recorded.changes, now)
    for key in write_failure_events(tx, recorded.ended, now) & states.rows.keys():
        _lower_due_time(states.rows[key], now)
    recorded.events = bool(recorded.changes or recorded.ended)
    resumed = {change.endpoint_id for change in recorded.changes if change.kind in _RESUMING_CHANGES}
    resume_failed_probes(tx, {key: lease.endpoints[key].policy for key in sorted(resumed)}, now)
    resumed |= schedule_group_heads(
        tx,
        {(delivery.endpoint_id, delivery.lane) for delivery in deliveries if delivery.lane is not None},
        now,
    )
    for key in resumed:
        _lower_due_time(states.rows[key], now)
    for each in attempts:
        if not (each.succeeded or each.ends or each.delivery.is_ping):
            _lower_due_time(
                states.rows[each.delivery.endpoint_id], each.due_at or _to_datetime(each.delivery.due)
            )
    for done in released:
        _lower_due_time(states.rows[done.delivery.endpoint_id], _to_datetime(done.delivery.due))
    _schedule_polls(states, lease, recorded, deliveries)
    successes = {each.delivery.endpoint_id for each in attempts if each.outcome.health == "success"}
    record_secret_use(tx, [lease.endpoints[key] for key in sorted(successes)], now)


def _group_by_endpoint(evaluated: Sequence[EvaluatedAttempt]) -> dict[int, list[EvaluatedAttempt]]:
    grouped: dict[int, list[EvaluatedAttempt]] = {}
    for each in sorted(evaluated, key=lambda attempt: attempt.done.finished_at):
        grouped.setdefault(each.delivery.endpoint_id, []).append(each)
    return grouped


def _update_counters(state: EndpointState, outcomes: Sequence[EvaluatedAttempt], now: datetime) -> None:
    """Add the outcomes to the endpoint's counters.

    Outcomes of an earlier generation may come from another URL, so they do not update the latency or the time
    of the last success.
    """
    for each in outcomes:
        is_stale = each.delivery.generation != state.generation
        if not is_stale and (each.result.http_status is not None or each.succeeded or each.pace == "silent"):
            state.latency_ms = smooth_latency(state.latency_ms, each.result.duration_ms)
        # An attempt that awaits a receipt is counted when it arrives.
        if each.delivery.is_ping or each.awaits_receipt:
            continue
        if each.succeeded:
            state.delivered += 1
            if not is_stale:
                state.last_success_at = now
        elif each.ends:
            state.failed += 1
            state.dead_lettered += 1
        elif each.delivery.trigger == "schedule" and each.outcome.error != "internal_error":
            state.retried += 1


def _finish_probes(
    states: States, lease: Lease, recorded: Recorded, deliveries: Sequence[ClaimedDelivery]
) -> None:
    """Allow the next round of probes once all probes of this round are recorded."""
    recorded.reported = {delivery.id for delivery in deliveries}
    reported = lease.reported | recorded.reported
    for key in {delivery.endpoint_id for delivery in deliveries}:
        state = states.rows[key]
        probe_ids = {delivery.id for delivery in lease.deliveries if delivery.endpoint_id == key}
        if state.probe_token == lease.token and probe_ids <= reported:
            state.probe_token = state.probe_until = None


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


def _lower_due_time(state: EndpointState, at: datetime | None) -> None:
    """Set the endpoint's due time to `at` if that is earlier.

    None means that the time is unknown.
    """
    if at is None or state.due_at is None or at < state.due_at:
        state.due_at = at or EPOCH


def _schedule_polls(
    states: States, lease: Lease, recorded: Recorded, deliveries: Sequence[ClaimedDelivery]
) -> None:
    """Release the claims of finished send groups, and set the next poll times."""
    non_final_ids = lease.non_final_ids
    freed = Counter(delivery.endpoint_id for delivery in deliveries if delivery.id not in non_final_ids)
    for key, state in states.rows.items():
        release_claim(state, lease.token, freed[key])
        state.next_at = get_next_poll_time(replace(lease.endpoints[key], state=state), states.now)
        if state.next_at is not None:
            recorded.has_poll_time = True
            recorded.has_more = recorded.has_more or state.next_at <= states.now
    states.save()


SECRET_USE_INTERVAL, MAX_TRACKED_SECRETS = timedelta(seconds=60), 50_000


def record_secret_use(tx: Tx, endpoints: Sequence[EndpointSnapshot], now: datetime) -> None:
    """Update `last_used_at` on the signing secrets of endpoints that accepted a request.

    Each worker does this once a minute, and immediately after a new secret has changed the endpoint's
    revision.
    """
    used_at = get_scheduler_state().secret_used_at
    due = [
        endpoint
        for endpoint in endpoints
        if used_at.get((endpoint.public_id, endpoint.revision), EPOCH) <= now - SECRET_USE_INTERVAL
    ]
    if not due:
        return
    if len(used_at) >= MAX_TRACKED_SECRETS:
        used_at.clear()
    used_at.update({(endpoint.public_id, endpoint.revision): now for endpoint in due})
    condition, ids = tx.dialect.in_condition("endpoint_id", [endpoint.endpoint_id for endpoint in due])
    timestamp = tx.dialect.adapt_datetime(now)
    tx.execute(
        f"""UPDATE webhooks_app_endpointsecret SET last_used_at = %s
        WHERE {condition} AND (expires_at IS NULL OR expires_at > %s)""",
        [timestamp, *ids, timestamp],
    )
