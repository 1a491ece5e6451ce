"""Apply recorded results to the locked state rows of their endpoints."""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from ...core.extensions import CONVERSION_ERRORS
from ...core.retries.health import smooth_latency
from ...core.retries.retry import is_sender_fault
from ...db.transactions import Tx
from ...models import EndpointState
from ..deliveries.ordering import schedule_group_heads
from ..lease.probes import resume_failed_probes
from ..reporting.operational_events import write_changes, write_failure_events
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.poll_times import get_next_poll_time, release_claim
from ..scheduling.scheduler_state import get_scheduler_state
from ..scheduling.states import EPOCH, States
from ..work import ClaimedDelivery, FailedDelivery, HealthChange, Lease, SendResult
from .outcomes import EvaluatedAttempt, OutageCheck, apply_outcomes
from .pacing import FinishedGroups, build_sample, was_receiver_idle


@dataclass(slots=True)
class Recorded:
    """The attempts, failed deliveries and health changes that one transaction recorded for a lease.

    Attributes:
        unsent: the results of deliveries that were released without an attempt.
        released: how many of the unsent deliveries still belonged to the lease.
        has_operational_events: operational events are waiting for fan-out.
        seconds_until_poll: the time until one of the lease's endpoints must be polled again.
        due_ids: the endpoints that can send more deliveries now.
        unrecorded: results that were skipped because their endpoints' state rows are locked.
        probe_ids: the delivery IDs of the recorded probes.
    """

    lease: Lease
    attempts: list[EvaluatedAttempt] = field(default_factory=list)
    unsent: list[SendResult] = field(default_factory=list)
    released: int = 0
    failed: list[FailedDelivery] = field(default_factory=list)
    changes: list[HealthChange] = field(default_factory=list)
    has_operational_events: bool = False
    seconds_until_poll: float = math.inf
    due_ids: set[int] = field(default_factory=set)
    unrecorded: list[SendResult] = field(default_factory=list)
    probe_ids: set[int] = field(default_factory=set)

    @property
    def has_more(self) -> bool:
        """Whether more deliveries are already due."""
        return bool(self.due_ids)

    @property
    def deliveries(self) -> list[ClaimedDelivery]:
        """The attempted and the unsent deliveries."""
        return [
            *(each.delivery for each in self.attempts),
            *(send_result.delivery for send_result in self.unsent),
        ]


# After these changes, sending to the endpoint resumes immediately.
_RESUMING_CHANGES = ("webhook.breaker_closed", "webhook.breaker_half_opened")


def update_endpoints(states: States, reports: Sequence[Recorded]) -> None:
    """Apply the outcomes of each lease to the endpoints, set their next poll times, and save them."""
    outage = OutageCheck(states.tx.alias)
    finished = _count_finished_groups(reports)
    for recorded in reports:
        _apply_results(states, recorded, finished, outage)
    # This is a separate loop, because a failure in one lease can make an endpoint of another lease due, for
    # example through a dead letter.
    for recorded in reports:
        _schedule_polls(states, recorded, finished)
    states.save()
    healthy = {
        each.delivery.endpoint_id: each.endpoint
        for recorded in reports
        for each in recorded.attempts
        if each.outcome.health == "success"
    }
    record_secret_use(states.tx, [healthy[endpoint_id] for endpoint_id in sorted(healthy)], states.now)


def _count_finished_groups(reports: Sequence[Recorded]) -> defaultdict[int, FinishedGroups]:
    """Count the send groups that these results finish, by endpoint ID and lease token."""
    finished: defaultdict[int, FinishedGroups] = defaultdict(Counter)
    for recorded in reports:
        token = recorded.lease.token.hex
        non_last_ids = recorded.lease.non_last_ids
        for delivery in recorded.deliveries:
            finished[delivery.endpoint_id][token] += delivery.id not in non_last_ids
    return finished


def _apply_results(
    states: States, recorded: Recorded, finished: Mapping[int, FinishedGroups], outage: OutageCheck
) -> None:
    tx, now, lease, attempts = states.tx, states.now, recorded.lease, recorded.attempts
    deliveries = recorded.deliveries
    for endpoint_id, outcomes in _group_by_endpoint(attempts).items():
        state, endpoint = states.rows[endpoint_id], lease.endpoints[endpoint_id]
        _update_counters(state, outcomes, now)
        _track_progress(state, outcomes, now)
        if any(attempt.result.detail in CONVERSION_ERRORS for attempt in outcomes):
            state.narrowed_at = now  # The payload filter could not be applied either.
        sample = build_sample(state, outcomes, finished[endpoint_id])
        probing = state.probe_token == lease.token
        recorded.changes += apply_outcomes(
            state, endpoint, outcomes, sample, probing=probing, now=now, outage=outage
        )
    _finish_probes(states, recorded, [delivery for delivery in deliveries if delivery.trigger == "probe"])
    recorded.failed = [
        FailedDelivery.from_claimed(
            each.delivery, str(each.outcome.state), each.outcome.error, each.delivery.number
        )
        for each in attempts
        if each.fails_permanently
    ]
    write_changes(tx, recorded.changes, now)
    for endpoint_id in write_failure_events(tx, recorded.failed, now) & states.rows.keys():
        _lower_due_time(states.rows[endpoint_id], now)
    recorded.has_operational_events = bool(recorded.changes or recorded.failed)
    resumed_ids = {change.endpoint_id for change in recorded.changes if change.kind in _RESUMING_CHANGES}
    resume_failed_probes(
        tx, {endpoint_id: lease.endpoints[endpoint_id].policy for endpoint_id in sorted(resumed_ids)}, now
    )
    resumed_ids |= schedule_group_heads(
        tx,
        {(delivery.endpoint_id, delivery.lane) for delivery in deliveries if delivery.lane is not None},
        now,
    )
    for endpoint_id in resumed_ids:
        _lower_due_time(states.rows[endpoint_id], now)
    for each in attempts:
        if not (each.succeeded or each.fails_permanently or each.delivery.is_ping):
            _lower_due_time(
                states.rows[each.delivery.endpoint_id], each.due_at or _to_datetime(each.delivery.due)
            )
    for send_result in recorded.unsent:
        state = states.rows[send_result.delivery.endpoint_id]
        _lower_due_time(state, _to_datetime(send_result.delivery.due))
        # Without its payload, a delivery is postponed again and again, so it never becomes overdue.
        # If a failover has lost the lease, nothing is released, and the row may be another endpoint's.
        is_postponed = send_result.payload is None and (recorded.released or send_result.delivery.is_ping)
        if is_postponed and send_result.delivery.trigger != "manual":
            state.blocked_at = state.blocked_at or now


def _group_by_endpoint(evaluated: Sequence[EvaluatedAttempt]) -> dict[int, list[EvaluatedAttempt]]:
    grouped: dict[int, list[EvaluatedAttempt]] = {}
    for each in sorted(evaluated, key=lambda attempt: attempt.send_result.finished_at):
        grouped.setdefault(each.delivery.endpoint_id, []).append(each)
    return grouped


def _update_counters(state: EndpointState, outcomes: Sequence[EvaluatedAttempt], now: datetime) -> None:
    """Add one lease's outcomes to the endpoint's counters.

    A request from an earlier generation (see `pipeline.work`) may have gone to the endpoint's previous URL.
    Its outcome therefore does not update the latency or the time of the last success.
    """
    was_idle = was_receiver_idle(outcomes[0].endpoint.state)
    for attempt in outcomes:
        is_stale = attempt.delivery.generation != state.generation
        if not (is_stale or attempt.result.interrupted_ms) and (
            attempt.result.http_status is not None
            or attempt.succeeded
            or attempt.responsiveness in ("hung", "unreachable")
        ):
            state.latency_ms = smooth_latency(state.latency_ms, attempt.result.duration_ms)
            if (was_idle or state.idle_latency_ms is None) and attempt.result.ok:
                state.idle_latency_ms = smooth_latency(state.idle_latency_ms, attempt.result.duration_ms)
        # An attempt that awaits a receipt is counted when the receipt arrives.
        if attempt.delivery.is_ping or attempt.awaits_receipt:
            continue
        if attempt.succeeded:
            state.delivered += 1
            if not is_stale:
                state.last_success_at = now
        elif attempt.fails_permanently:
            # An event that cannot be rendered must not make the endpoint count as unproven.
            state.failed += not attempt.send_result.is_unrenderable
            # Despite its name, this counter includes every delivery that finishes without success.
            state.dead_lettered += 1
        elif attempt.delivery.trigger == "schedule" and attempt.outcome.error != "internal_error":
            state.retried += 1


def _track_progress(state: EndpointState, outcomes: Sequence[EvaluatedAttempt], now: datetime) -> None:
    """Record whether the endpoint's deliveries are moving. See `core.monitoring.progress`."""
    # Finishing an event that cannot be rendered is progress, because it no longer holds anything up.
    is_blocked = [
        is_sender_fault(attempt.outcome.error, attempt.result.detail)
        and not attempt.send_result.is_unrenderable
        for attempt in outcomes
    ]
    if not all(is_blocked):
        state.progress_at = now
        state.blocked_at = None
    if any(is_blocked) and any(attempt.delivery.trigger != "manual" for attempt in outcomes):
        state.blocked_at = state.blocked_at or now


def _finish_probes(states: States, recorded: Recorded, deliveries: Sequence[ClaimedDelivery]) -> None:
    """Clear an endpoint's probe token once all probes of the lease are recorded, to allow new probes."""
    lease = recorded.lease
    recorded.probe_ids = {delivery.id for delivery in deliveries}
    recorded_ids = lease.recorded_probe_ids | recorded.probe_ids
    for endpoint_id in {delivery.endpoint_id for delivery in deliveries}:
        state = states.rows[endpoint_id]
        probe_ids = {delivery.id for delivery in lease.deliveries if delivery.endpoint_id == endpoint_id}
        if state.probe_token == lease.token and probe_ids <= recorded_ids:
            state.probe_token = state.probe_until = None


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


def _lower_due_time(state: EndpointState, at: datetime | None) -> None:
    """Set the endpoint's due time to `at` if that is earlier.

    If `at` is None, the time is unknown, and the endpoint becomes due immediately.
    """
    if at is None or state.due_at is None or at < state.due_at:
        state.due_at = at or EPOCH


def _schedule_polls(states: States, recorded: Recorded, finished: Mapping[int, FinishedGroups]) -> None:
    """Release the claims of finished send groups, and set the next poll times."""
    lease = recorded.lease
    for endpoint_id in states.rows.keys() & lease.endpoints.keys():
        state = states.rows[endpoint_id]
        release_claim(state, lease.token, finished[endpoint_id][lease.token.hex])
        state.next_at = get_next_poll_time(replace(lease.endpoints[endpoint_id], state=state), states.now)
        if state.next_at is not None:
            seconds = (state.next_at - states.now).total_seconds()
            recorded.seconds_until_poll = min(recorded.seconds_until_poll, seconds)
            if seconds <= 0:
                recorded.due_ids.add(endpoint_id)


SECRET_USE_INTERVAL, MAX_TRACKED_SECRETS = timedelta(seconds=60), 50_000


def record_secret_use(tx: Tx, endpoints: Sequence[EndpointSnapshot], now: datetime) -> None:
    """Update `last_used_at` on the signing secrets of endpoints that accepted a request.

    Each worker updates an endpoint's secrets at most once a minute. A new secret changes the endpoint's
    revision, so its first use is recorded immediately.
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
    tx.execute(
        """
        UPDATE webhooks_app_endpointsecret
        SET last_used_at = %(now)s
        WHERE endpoint_id IN %(ids)s
            AND (expires_at IS NULL OR expires_at > %(now)s)
        """,
        {"now": now, "ids": [endpoint.endpoint_id for endpoint in due]},
    )
