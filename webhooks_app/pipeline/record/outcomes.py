"""Evaluate the result of a request, and apply it to the delivery and the endpoint's health.

The rules are in `core.retries.decide`, `core.retries.breaker` and `core.retries.health`, and depend on the
endpoint's policy. See `pipeline.work` for terms such as probe and generation.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import groupby
from uuid import UUID

from ...conf import current
from ...core.batches import align_jitter, choose_retry_part
from ...core.ids import delivery_id
from ...core.matching.subscriptions import FIFO
from ...core.monitoring.network import RESPONSE_ERRORS
from ...core.retries.breaker import CLOSED, OPEN, BreakerSnapshot, apply_attempt, get_probe_retry_time
from ...core.retries.decide import (
    MIN_HOLD_SECONDS,
    DeliveryContext,
    Outcome,
    decide,
    get_success_outcome,
    may_be_rate_limited,
)
from ...core.retries.health import (
    TOO_MANY_REQUESTS,
    Responsiveness,
    classify_responsiveness,
    get_next_warning_time,
    is_new_redirect,
    should_disable,
    should_slow_down,
)
from ...core.retries.pacing import INITIAL_CONCURRENCY, Sample, adjust_concurrency, halve_concurrency
from ...core.retries.retry import compute_jitter, hash_fraction, is_sender_fault, parse_control_header
from ...core.states import CANCELLED, PENDING, AttemptResult
from ...models import EndpointState
from ..scheduling.admission import EndpointSnapshot
from ..scheduling.poll_times import get_active_claims
from ..scheduling.states import EPOCH, mark_disabled
from ..work import ClaimedDelivery, HealthChange, Lease, SendResult, get_retention_deadline
from .outages import are_failures_excused, is_unsettled

# When a delivery to a multi-tenant endpoint fails, the receiver may be rejecting only some events. The
# receiver is assumed to accept other events if its last success was within this period.
RECENT_SUCCESS_PERIOD = timedelta(days=1)
# The last second of the year 9999, the maximum of `datetime`.
MAX_TIMESTAMP = 253_402_300_799.0


@dataclass(slots=True)
class EvaluatedAttempt:
    """An attempt with its outcome, ready to be recorded.

    Attributes:
        endpoint: the endpoint as it was at the time of the claim.
        due_at: the delivery's next due time, or None to leave it unchanged.
        succeeded: the receiver accepted the event.
        awaits_receipt: the receiver accepted the event, but has not sent a receipt yet.
        fails_permanently: the attempt made the delivery finish without success, in any final state.
    """

    lease: Lease
    endpoint: EndpointSnapshot
    delivery: ClaimedDelivery
    send_result: SendResult
    outcome: Outcome
    result: AttemptResult
    responsiveness: Responsiveness
    due_at: datetime | None = None
    may_be_rate_limited: bool = False
    succeeded: bool = field(init=False)
    awaits_receipt: bool = field(init=False)
    fails_permanently: bool = field(init=False)

    def __post_init__(self) -> None:
        status = self.outcome.attempt_status
        self.succeeded = status == "succeeded"
        self.awaits_receipt = status == "awaiting_receipt"
        self.fails_permanently = status == "dead"

    def mark_cancelled(self) -> None:
        """Record a failure whose delivery was canceled, so that it is not missed or counted as unhealthy."""
        self.outcome = replace(
            self.outcome, state=CANCELLED, attempt_status="failed", due_at=None, disable=None, health="none"
        )
        self.due_at = None
        self.fails_permanently = False

    @property
    def cause(self) -> str:
        """The event ID and attempt number, which identify the attempt as the cause of a health change."""
        payload = self.send_result.payload
        return f"{payload.event_id if payload else ''}:{self.delivery.number}"

    @property
    def retry_batch(self) -> UUID | None:
        """The part of its request that the delivery is retried with, or None if the request is not split."""
        membership = self.send_result.membership
        if membership is None or self.outcome.state != PENDING or self.delivery.trigger == "manual":
            return None
        if self.outcome.must_split:
            return membership.get_half()
        if self.may_be_rate_limited or is_sender_fault(self.result.error, self.result.detail):
            return None
        return choose_retry_part(
            membership,
            self.result,
            is_fifo=self.endpoint.ordering == FIFO,
            consecutive_failures=self.endpoint.state.consecutive_failures,
        )

    @property
    def is_probe(self) -> bool:
        """Whether the outcome can change an open circuit breaker."""
        return self.delivery.trigger == "probe"


def evaluate_result(
    lease: Lease, send_result: SendResult, *, random_value: float, is_shared_offer: bool = False
) -> EvaluatedAttempt:
    """Evaluate a result under the endpoint's policy. `random_value`, in [0, 1), selects the jitter.

    `is_shared_offer` means that a pull endpoint's delivery has timed out together with others.
    """
    if send_result.sent is None:
        raise ValueError("A released delivery has no outcome.")
    endpoint = lease.endpoints[send_result.delivery.endpoint_id]
    delivery, result, policy = send_result.delivery, send_result.sent.result, endpoint.policy
    receipt_seconds = (
        current().RECEIPT_SECONDS if endpoint.wants_receipts and not send_result.is_operational else None
    )
    if result.ok and receipt_seconds is None and parse_control_header(result, policy) is None:
        outcome = get_success_outcome(delivery.step, delivery.deferrals)
        return EvaluatedAttempt(
            lease, endpoint, delivery, send_result, outcome, result, classify_responsiveness(result)
        )
    context = DeliveryContext(
        trigger=delivery.trigger,
        step=delivery.step,
        deferrals=delivery.deferrals,
        recorded_at=datetime.fromtimestamp(delivery.started, UTC),
        held=delivery.held,
        expires_at=None if delivery.expires is None else _to_datetime(delivery.expires),
        replay_until=_to_datetime(get_retention_deadline(delivery, endpoint, send_result.payload)),
        state=delivery.state,
        accepts_other_events=_accepts_other_events(endpoint, send_result.finished_at),
        receipt_seconds=receipt_seconds,
        is_unrenderable=send_result.is_unrenderable,
        is_shared=send_result.is_shared or is_shared_offer,
    )
    may_be_limited = may_be_rate_limited(result, endpoint.state.last_success_at, send_result.finished_at)
    jitter = random_value
    # Retries that are due together would exceed a rate limit again, before its 503 responses cause a hold.
    if endpoint.sends_arrays and not (may_be_limited and result.http_status == 503):
        phase = hash_fraction(endpoint.public_id)
        jitter = align_jitter(
            policy, step=delivery.step, failed_at=send_result.finished_at.timestamp(), phase=phase
        )
    elif policy.jitter_kind == "delivery" and not (delivery.is_ping or endpoint.atomic_batches):
        public_id = delivery_id(delivery.id, datetime.fromtimestamp(delivery.created, UTC))
        jitter = compute_jitter(policy, delivery=public_id, step=delivery.step, chance=random_value)
    outcome = decide(policy, context, result, now=send_result.finished_at, jitter=jitter)
    due_at = outcome.due_at
    if due_at is None and outcome.attempt_status != "awaiting_receipt":
        due_at = _get_probe_retry_time(send_result, endpoint)
    is_busy = may_be_limited and outcome.hold_until is not None
    responsiveness = "busy" if is_busy else classify_responsiveness(result)
    return EvaluatedAttempt(
        lease, endpoint, delivery, send_result, outcome, result, responsiveness, due_at, may_be_limited
    )


def _accepts_other_events(endpoint: EndpointSnapshot, now: datetime) -> bool:
    last = endpoint.state.last_success_at
    return endpoint.tenant_id is None and last is not None and now - last < RECENT_SUCCESS_PERIOD


def _get_probe_retry_time(send_result: SendResult, endpoint: EndpointSnapshot) -> datetime | None:
    """Return when a delivery is due again after it failed as a probe."""
    breaker = endpoint.policy.breaker
    if send_result.delivery.trigger != "probe" or breaker is None:
        return None
    return get_probe_retry_time(breaker, send_result.finished_at)


def _to_datetime(seconds: float) -> datetime:
    """Convert a Unix timestamp.

    The timestamp is capped, because a time at the end of the year 9999 could round up and overflow.
    On Windows, `fromtimestamp()` rejects times after the year 3000.
    """
    return EPOCH + timedelta(seconds=min(seconds, MAX_TIMESTAMP))


_BREAKER_CHANGE_KINDS = {CLOSED: "webhook.breaker_closed", OPEN: "webhook.breaker_opened"}


class OutageCheck:
    """Whether an outage of the sender's network excuses a failure. Each query runs at most once."""

    def __init__(self, delivery_alias: str) -> None:
        self._delivery_alias = delivery_alias

    def excuses(self, error: str) -> bool:
        """Return whether a failure with this error must not disable its endpoint."""
        # A response shows that the network works, but the failures before it can still include an outage.
        return self._is_unsettled if error in RESPONSE_ERRORS else self._are_failures_excused

    @cached_property
    def _is_unsettled(self) -> bool:
        return is_unsettled()

    @cached_property
    def _are_failures_excused(self) -> bool:
        return are_failures_excused()


def apply_outcomes(
    state: EndpointState,
    endpoint: EndpointSnapshot,
    outcomes: Sequence[EvaluatedAttempt],
    sample: Sample,
    *,
    probing: bool,
    now: datetime,
    outage: OutageCheck,
) -> list[HealthChange]:
    """Apply outcomes to the endpoint's locked state row in order, and return the health changes to report.

    `probing` means that the lease holds the circuit breaker's probe token.
    """
    # Ignore results from an earlier generation, such as requests that were claimed before the endpoint was
    # enabled again or its URL changed.
    current_outcomes = [attempt for attempt in outcomes if attempt.delivery.generation == state.generation]
    updater = _HealthUpdater(state, endpoint, probing=probing, now=now, outage=outage)
    if current_outcomes:
        updater.apply(current_outcomes, sample)
    return updater.changes


def _merge_failures(outcomes: Sequence[EvaluatedAttempt]) -> Iterator[EvaluatedAttempt]:
    """Yield the outcomes with a batch's identical failures only once, because one request is one failure."""
    for (_, _, health), run in groupby(
        outcomes,
        key=lambda attempt: (attempt.send_result.finished_at, attempt.result.error, attempt.outcome.health),
    ):
        if health == "failure":
            yield max(run, key=lambda attempt: attempt.outcome.hold_until or EPOCH)
        else:
            yield from run


class _HealthUpdater:
    """Updates one endpoint's state row and collects the resulting health changes."""

    def __init__(
        self,
        state: EndpointState,
        endpoint: EndpointSnapshot,
        *,
        probing: bool,
        now: datetime,
        outage: OutageCheck,
    ) -> None:
        self.changes: list[HealthChange] = []
        self._state = state
        self._endpoint = endpoint
        self._policy = endpoint.policy
        self._probing = probing
        self._now = now
        self._outage = outage
        self._initial_window = state.window

    def apply(self, outcomes: Sequence[EvaluatedAttempt], sample: Sample) -> None:
        """Apply outcomes of the endpoint's current generation."""
        state, generation = self._state, self._state.generation
        state.window = adjust_concurrency(
            state.window,
            sample,
            timeout=self._policy.total_timeout,
            cap=self._endpoint.max_in_flight,
            floor=self._endpoint.min_in_flight or 0,
        )
        disabling_attempt = next((attempt for attempt in outcomes if attempt.outcome.disable), None)
        is_healthy = False
        for attempt in _merge_failures(outcomes) if self._endpoint.sends_batches else outcomes:
            is_success = attempt.outcome.health == "success" and attempt.outcome.hold_until is None
            if is_success and is_healthy:
                continue  # Another success would change nothing.
            # A breaker that an earlier policy left open is closed by any attempt.
            is_manual = attempt.delivery.trigger == "manual" and attempt.endpoint.policy.breaker is not None
            is_healthy = is_success and state.breaker == CLOSED
            # If an earlier outcome in this loop started a new generation, the remaining outcomes no longer
            # affect the endpoint's health.
            if state.generation == generation:
                self._update_health(attempt)
                self._slow_down_if_limited(attempt)
                if not (is_manual or self._is_repeated_429(attempt)):
                    self._update_breaker(attempt)
                # Only a failure of the receiver can disable the endpoint. An internal error cannot, even if
                # the receiver failed earlier.
                is_failure = attempt.outcome.health == "failure"
                if (
                    is_failure
                    and disabling_attempt is None
                    and should_disable(self._policy, state.health, self._now)
                    and not self._outage.excuses(attempt.outcome.error)
                ):
                    self._disable(attempt, "failing")
            until = attempt.outcome.hold_until
            if until is not None and (state.hold_until is None or state.hold_until < until):
                state.hold_until = until
        if disabling_attempt is not None:
            self._disable(disabling_attempt, disabling_attempt.outcome.disable or "")

    def _slow_down_if_limited(self, attempt: EvaluatedAttempt) -> None:
        """Treat a rate limiter's 503 like a 429. Only the locked row has concurrent requests' failures."""
        state = self._state
        if not attempt.may_be_rate_limited or attempt.outcome.hold_until is not None:
            return
        in_flight = sum(count for _, count in get_active_claims(state, self._now).values())
        if should_slow_down(
            self._policy, consecutive_failures=state.consecutive_failures, in_flight=in_flight
        ):
            until = attempt.send_result.finished_at + timedelta(seconds=MIN_HOLD_SECONDS)
            state.hold_until = max(until, state.hold_until or EPOCH)
            state.window = halve_concurrency(self._initial_window, self._endpoint.max_in_flight)

    def _is_repeated_429(self, attempt: EvaluatedAttempt) -> bool:
        """Return whether this is another 429 response while the endpoint is already on hold.

        The 429 responses to concurrent requests count as one failure. Otherwise, sending a backlog would open
        the circuit breaker repeatedly. Each 503 response counts, because it can be the start of an outage.
        """
        hold_until = self._state.hold_until
        on_hold = hold_until is not None and attempt.send_result.finished_at < hold_until
        return on_hold and attempt.result.http_status == TOO_MANY_REQUESTS

    def _update_health(self, attempt: EvaluatedAttempt) -> None:
        state, health = self._state, attempt.outcome.health
        if health == "none":
            return
        if health == "success":
            if state.warnings:
                self._add_change(attempt, "webhook.recovered", "delivered")
            state.warnings, state.health_warning = 0, ""
            state.consecutive_failures = 0
            state.first_failure_at = state.failing_from = state.warn_at = None
            return
        if self._policy.warns_redirect and attempt.outcome.error == "redirect":
            self._warn_of_redirects(attempt)
        failures = state.health.after_attempt(
            health, attempt.send_result.finished_at, self._policy.auto_disable
        )
        state.consecutive_failures, state.failing_from = failures.consecutive, failures.failing_from
        state.first_failure_at, state.last_failure_at = failures.first_failure_at, failures.last_failure_at
        state.last_error = attempt.outcome.error
        state.warn_at = get_next_warning_time(self._policy, failures, state.warnings)

    def _warn_of_redirects(self, attempt: EvaluatedAttempt) -> None:
        """Warn if the endpoint has started to redirect.

        Call this before the state row's `last_error` and `last_failure_at` are updated.
        """
        state = self._state
        is_new = is_new_redirect(
            state.health_warning,
            last_error=state.last_error,
            last_failure_at=state.last_failure_at,
            at=attempt.send_result.finished_at,
        )
        if is_new:
            self._add_change(attempt, "webhook.warned", "redirect")
        state.health_warning = "redirect"

    def _update_breaker(self, attempt: EvaluatedAttempt) -> None:
        state, before = self._state, self._state.breaker_snapshot
        updated = apply_attempt(
            self._policy.breaker,
            before,
            health=attempt.outcome.health,
            probe=attempt.is_probe and self._probing and state.probe_until is not None,
            consecutive=state.consecutive_failures,
            error=attempt.outcome.error,
            at=attempt.send_result.finished_at,
        )
        state.breaker_snapshot = updated
        # A failed probe does not start a generation. The breaker was open already, and other probes can still
        # close it.
        if updated.state != before.state and updated.at != before.at:
            self._start_generation(updated, attempt, before)

    def _start_generation(
        self, updated: BreakerSnapshot, attempt: EvaluatedAttempt, before: BreakerSnapshot
    ) -> None:
        """Start a new generation after the circuit breaker has changed state, and report the change.

        The concurrency limit is reset, and results of earlier requests no longer affect the health.
        """
        state = self._state
        state.generation += 1
        state.window = INITIAL_CONCURRENCY
        state.probe_token = state.probe_until = None
        self._add_change(
            attempt,
            _BREAKER_CHANGE_KINDS.get(updated.state, "webhook.breaker_half_opened"),
            updated.error or before.error,
        )
        already_reported = any(
            change.kind == "webhook.recovered" and change.cause == attempt.cause for change in self.changes
        )
        if updated.state == CLOSED and not already_reported:
            self._add_change(attempt, "webhook.recovered", "breaker_closed")

    def _disable(self, cause: EvaluatedAttempt, reason: str) -> None:
        state = self._state
        if state.enabled:
            mark_disabled(state, reason, self._now)
            self._add_change(cause, "webhook.disabled", reason)

    def _add_change(self, attempt: EvaluatedAttempt, kind: str, reason: str) -> None:
        at, key = attempt.send_result.finished_at, self._state.endpoint_id
        self.changes.append(HealthChange(kind, key, reason, cause=attempt.cause, at=at))
