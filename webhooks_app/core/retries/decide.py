"""Decide how an attempt affects its delivery and its endpoint.

``decide`` combines the retry rules and the health rules. A delivery's ``step`` is its position in the
policy's retry schedule. An attempt's ``trigger`` is the reason why the attempt was made.

Triggers:

- A failed ``schedule`` attempt advances ``step``. The delivery becomes ``failed_permanent`` after a
  non-retryable response, and ``exhausted`` when the retry schedule has no delays left.
- A ``manual`` attempt or a circuit breaker's ``probe`` does not advance the retry schedule. If the attempt
  succeeds, the delivery becomes ``delivered``.
- A non-retryable response to a probe makes the delivery ``failed_permanent``. A response to a manual attempt
  does so only if it contains ``webhook-delivery: abort-message``.
- A failed ``manual`` attempt does not affect health, so it cannot open the circuit breaker.
- A ``test`` is attempted once. It does not affect health, and never holds or disables the endpoint.

Deadlines:

- A delivery's deadline is the earliest of four times: the end of the policy's retry ``window``, the end of
  the policy's ``time_to_live``, the event's ``expires_at`` and the end of the event's retention period.
- A retry delay or Retry-After that leads past the deadline is shortened, so that a last attempt happens just
  before the deadline. If that attempt fails, the delivery finishes immediately and keeps the attempt's error.
- A delivery that reaches the end of the retry window becomes ``exhausted``, or ``window_exceeded`` if only
  Retry-After prevents another attempt. At the other three deadlines, the delivery becomes ``expired``.
- ``check_deadlines`` returns the final state of a delivery that was held past its deadline.

Batches:

- If a failed request also contained other events, it may not be this event's fault. A failure that would
  finish the delivery instead makes it due again shortly, in a smaller batch, and does not advance ``step``.
  So do a status in ``BATCH_REJECTION_STATUSES`` and the timeout of a pull endpoint's offer.

Instructions in the receiver's ``webhook-delivery`` response header, which is called the control header:

- ``abort-message`` applies to one delivery and does not affect the endpoint's health.
- ``disable`` on a failure disables the endpoint, and the retry is scheduled as usual. The delivery becomes
  ``dead_lettered`` only if the endpoint is still disabled when the retry is due.

Failures on the sender's side:

- A delivery that cannot be attempted, for example because its endpoint was deleted, becomes
  ``dead_lettered``. Despite its name, that state does not mean that the event was forwarded anywhere. The
  delivery becomes ``expired`` instead if the event's body was removed at the end of the retention period.
- The errors in ``INTERNAL_ERRORS``, and those that a wrong clock causes, do not affect the endpoint's health.
- After an ``internal_error``, or an outage of the key service, the secret resolver or AWS STS, the delivery
  is retried with backoff until its deadline, and ``step`` does not advance. Other retryable internal errors,
  such as ``worker_lost``, advance ``step`` as usual.
- While a converter is missing, the retry window starts again whenever half of it has passed, unless the
  policy has a ``time_to_live``, which is measured from the same start.
- An event that cannot be rendered, although other events of the endpoint can, becomes ``dead_lettered``.
"""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Literal

from ..chat.errors import CHAT_ERRORS, Effect
from ..errors.credentials import OUTAGE_ERRORS
from ..extensions import MISSING_CONVERTER, RENDER_ERRORS
from ..pull import NOT_ACKNOWLEDGED
from ..states import (
    DEAD_LETTERED,
    DELIVERED,
    EXHAUSTED,
    EXPIRED,
    FAILED_PERMANENT,
    PENDING,
    WINDOW_EXCEEDED,
    AttemptResult,
    State,
)
from .health import TOO_MANY_REQUESTS, Health
from .policies import Policy
from .retry import (
    ABORT,
    DISABLE,
    MIN_WAIT_SECONDS,
    Verdict,
    backoff,
    classify_result,
    get_retry_delay,
    is_internal_error,
    parse_control_header,
    parse_retry_after,
)

Trigger = Literal["schedule", "manual", "probe", "test"]
AttemptStatus = Literal["succeeded", "awaiting_receipt", "failed", "dead"]

# These statuses mean that the receiver is overloaded or unavailable, whichever event is sent. They can
# therefore put all of the endpoint's deliveries on hold (429: RFC 6585 §4, 503: RFC 9110 §15.6.4).
HOLD_STATUSES = frozenset({TOO_MANY_REQUESTS, 503})
# These statuses reject the syntax, size, media type or content of a single message.
MESSAGE_ERROR_STATUSES = frozenset({400, 413, 415, 422})
# After these statuses, a smaller batch can succeed, and waiting does not help.
BATCH_REJECTION_STATUSES = frozenset({400, 413, 422})
# Some rate limiters, such as nginx's, respond with 503. Unlike a receiver that is down, they keep accepting
# some requests, so only a 503 response within this time of a success can come from one.
RATE_LIMITER_SUCCESS_PERIOD = timedelta(seconds=5)
# The shortest hold. This is also the length of the hold after a rate limiter's response without Retry-After.
MIN_HOLD_SECONDS = 1.0
# The last attempt is due this long before the deadline. If the policy's `window` or `time_to_live` is under
# ten minutes, the margin is a tenth of that period instead.
DEADLINE_MARGIN_SECONDS = 60.0
# The longest retry delay after a failure on the sender's side that does not advance the retry schedule.
MAX_OUTAGE_DELAY_SECONDS = 3_600.0
# An event that cannot be rendered waits at least this long for a fix before its delivery can finish.
RENDER_GRACE_SECONDS = 900.0
# With this longest retry delay, such a delivery holds later events for less than an hour.
MAX_RENDER_DELAY_SECONDS = 1_800.0
NEVER = datetime.max.replace(tzinfo=UTC)

_FINAL_STATE_BY_ERROR: dict[str, State] = {
    "event_unavailable": DEAD_LETTERED,
    "endpoint_disabled": DEAD_LETTERED,
    "endpoint_deleted": DEAD_LETTERED,
    "payload_too_large": DEAD_LETTERED,
    "internal_error": DEAD_LETTERED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryContext:
    """The state of a delivery before an attempt's result is applied. Datetimes are timezone-aware.

    Attributes:
        step: The position in the retry schedule, as an index into ``policy.waits``.
        deferrals: The number of retries that the receiver delayed with Retry-After and that did not advance
            ``step``. The policy's ``free_deferrals`` limits this number.
        recorded_at: When the retry schedule started, which is when the event was recorded or replayed.
        expires_at: The event's expiry time.
        replay_until: The end of the event's retention period, after which it cannot be sent or replayed.
        held: The seconds since ``recorded_at`` that do not count toward the retry window, for example because
            the endpoint was paused.
        state: The delivery's state. Empty for a ping, which has no delivery.
        accepts_other_events: True if the endpoint belongs to a partner or the platform, and its receiver
            recently accepted a request. Several tenants share such an endpoint, so a response that rejects
            only one message, such as a 400, does not count against the endpoint's health.
        receipt_seconds: The seconds that the receiver has to confirm a success with a signed receipt. None if
            no receipt is required.
        is_unrenderable: True if the event could not be rendered, although another event of the endpoint can.
        is_shared: True if the request also contained other events, or others timed out with this one.
    """

    trigger: Trigger
    step: int
    deferrals: int
    recorded_at: datetime
    expires_at: datetime | None
    replay_until: datetime | None
    held: float = 0.0
    state: str = PENDING
    accepts_other_events: bool = False
    receipt_seconds: float | None = None
    is_unrenderable: bool = False
    is_shared: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The changes to make to a delivery, its attempt and its endpoint.

    ``state``, ``step`` and ``deferrals`` are the delivery's new values.

    Attributes:
        attempt_status: The status to record for the attempt. ``dead`` is a failure after which the delivery
            is no longer retried, and ``failed`` is any other failure. ``awaiting_receipt`` is a success that
            the receiver must still confirm with a signed receipt.
        due_at: When the next attempt is due. None if the delivery is finished or its schedule is unchanged.
        hold_until: No requests are sent to the endpoint before this time.
        disable: The reason to disable the endpoint: ``gone`` (HTTP 410, or a chat URL that can no longer
            post), ``consumer`` (requested by the receiver), or None.
        health: Whether the attempt counts as a success or a failure for the endpoint's health, or ``none`` if
            the attempt does not count.
        must_split: The delivery is retried without using an attempt, so its batch must be halved.
        restarts_window: The retry window starts again, also for the rest of the delivery's ordering group.
    """

    state: str
    attempt_status: AttemptStatus
    step: int
    deferrals: int
    due_at: datetime | None = None
    error: str = ""
    hold_until: datetime | None = None
    disable: str | None = None
    health: Health = "none"
    must_split: bool = False
    restarts_window: bool = False


def decide(
    policy: Policy, delivery: DeliveryContext, result: AttemptResult, *, now: datetime, jitter: float
) -> Outcome:
    """Return the outcome of ``result``, which was received at ``now`` (timezone-aware).

    ``jitter``, in [0, 1), varies the next retry delay. This function is pure and handles every result.
    """
    retry_after = _get_retry_after(policy, result, now)
    control = parse_control_header(result, policy)
    restarts_window = result.detail == MISSING_CONVERTER and _can_restart_window(policy, delivery, now)
    if restarts_window:
        delivery = replace(delivery, recorded_at=now, held=0.0)
    outcome = _decide_delivery(
        policy, delivery, result, now=now, jitter=jitter, retry_after=retry_after, control=control
    )
    error = "receipt_missing" if outcome.attempt_status == "awaiting_receipt" else result.error
    outcome = replace(outcome, error="aborted_by_consumer" if control == ABORT else error)
    needs_smaller_batch = (
        outcome.attempt_status == "dead"
        or result.http_status in BATCH_REJECTION_STATUSES
        or result.detail == NOT_ACKNOWLEDGED
    )
    if needs_smaller_batch and delivery.is_shared and not delivery.is_unrenderable:
        outcome = replace(_retry_in_smaller_batch(policy, delivery, now, retry_after), error=error)
    if delivery.trigger == "test":
        return outcome
    should_hold = result.http_status == TOO_MANY_REQUESTS or (
        retry_after is not None and result.http_status in HOLD_STATUSES
    )
    return replace(
        outcome,
        hold_until=_get_hold_end(policy, outcome.due_at, now, retry_after) if should_hold else None,
        disable=_get_disable_reason(policy, result, control),
        health=_classify_health(delivery, result, control),
        restarts_window=restarts_window,
    )


@lru_cache(maxsize=256)
def get_success_outcome(step: int, deferrals: int) -> Outcome:
    """Return the outcome of a success without a control header or receipt, which is the common case."""
    return Outcome(
        state=DELIVERED, attempt_status="succeeded", step=step, deferrals=deferrals, health="success"
    )


def may_be_rate_limited(result: AttemptResult, last_success_at: datetime | None, now: datetime) -> bool:
    """Return whether a response can mean that the receiver works, but gets too many requests."""
    is_working = last_success_at is not None and now - last_success_at < RATE_LIMITER_SUCCESS_PERIOD
    return result.http_status == TOO_MANY_REQUESTS or (is_working and result.http_status in HOLD_STATUSES)


def is_render_error(result: AttemptResult) -> bool:
    """Return whether a body format, payload converter or signature scheme failed to build the request."""
    return result.error == "internal_error" and result.detail in RENDER_ERRORS


def check_deadlines(
    policy: Policy,
    *,
    started: float,
    expires: float | None,
    replay_until: float,
    now: float,
    held: float = 0.0,
) -> State | None:
    """Return the final state of a delivery that is past its deadline, or None if it can be attempted.

    The state is ``expired`` if the event has expired or is past its retention period. The state is
    ``window_exceeded`` if the policy's retry window has passed. Times are Unix timestamps.

    Args:
        started: When the retry schedule started.
        expires: The event's expiry time, if it has one.
        replay_until: The end of the event's retention period.
        held: The seconds since ``started`` that do not count toward the retry window, for example because the
            endpoint was paused or its tenant was suspended.
    """
    if now >= replay_until or (expires is not None and now >= expires):
        return EXPIRED
    if policy.time_to_live is not None and now >= started + policy.time_to_live:
        return EXPIRED
    if policy.window is not None and now >= started + policy.window + held:
        return WINDOW_EXCEEDED
    return None


def _decide_delivery(
    policy: Policy,
    delivery: DeliveryContext,
    result: AttemptResult,
    *,
    now: datetime,
    jitter: float,
    retry_after: float | None,
    control: str | None,
) -> Outcome:
    """Return the part of the outcome that concerns the delivery."""
    verdict = classify_result(result, policy)
    if verdict is Verdict.SUCCESS and delivery.receipt_seconds is not None and delivery.trigger != "test":
        return _await_receipt(
            policy, delivery, now=now, jitter=jitter, receipt_seconds=delivery.receipt_seconds
        )
    if verdict is Verdict.SUCCESS:
        return _keep_schedule(delivery, DELIVERED, "succeeded")
    if delivery.trigger == "test":
        return _keep_schedule(delivery, EXHAUSTED, "failed")
    is_permanent = verdict is Verdict.PERMANENT or delivery.is_unrenderable
    is_final = is_permanent and (delivery.trigger != "manual" or control == ABORT)
    if is_final and delivery.state == PENDING:
        return _keep_schedule(delivery, _get_final_state(delivery, result, now), "dead")
    if delivery.trigger != "schedule":
        return _keep_schedule(delivery, delivery.state, "failed")
    if result.error == "internal_error" or (
        result.error == "secret_unavailable" and result.detail in OUTAGE_ERRORS
    ):
        # No request was sent, so this failure does not use up one of the delivery's attempts.
        elapsed_seconds = (now - delivery.recorded_at).total_seconds() - delivery.held
        wait = backoff(
            elapsed_seconds,
            minimum=min(policy.waits, default=MIN_WAIT_SECONDS),
            maximum=MAX_RENDER_DELAY_SECONDS if is_render_error(result) else MAX_OUTAGE_DELAY_SECONDS,
        )
        return replace(
            _schedule_retry(policy, delivery, now=now, wait=wait, retry_after=None), step=delivery.step
        )
    return _schedule_retry(
        policy,
        delivery,
        now=now,
        wait=get_retry_delay(policy, delivery.step, jitter),
        retry_after=retry_after,
    )


def _can_restart_window(policy: Policy, delivery: DeliveryContext, now: datetime) -> bool:
    if delivery.trigger != "schedule" or policy.window is None or policy.time_to_live is not None:
        return False
    return now >= _get_period_end(delivery, policy.window / 2, held=delivery.held)


def _retry_in_smaller_batch(
    policy: Policy, delivery: DeliveryContext, now: datetime, retry_after: float | None
) -> Outcome:
    deadline = min(
        _get_expiry(policy, delivery), _get_period_end(delivery, policy.window, held=delivery.held)
    )
    due_at = min(now + timedelta(seconds=retry_after or MIN_WAIT_SECONDS), deadline)
    return replace(_keep_schedule(delivery, PENDING, "failed"), due_at=due_at, must_split=True)


def _await_receipt(
    policy: Policy, delivery: DeliveryContext, *, now: datetime, jitter: float, receipt_seconds: float
) -> Outcome:
    """Return an outcome that waits for a receipt. The delivery is retried if no receipt arrives.

    The last attempt also leaves the delivery pending, because its receipt can still arrive. ``step`` is then
    past the end of the schedule, so the worker that next leases the delivery finishes it without a request.
    """
    if delivery.trigger != "schedule":
        due_at = now + timedelta(seconds=receipt_seconds) if delivery.trigger == "probe" else None
        return replace(_keep_schedule(delivery, delivery.state, "awaiting_receipt"), due_at=due_at)
    wait = get_retry_delay(policy, delivery.step, jitter) or 0.0
    due_at = now + timedelta(seconds=wait)
    deadline = min(
        _get_expiry(policy, delivery), _get_period_end(delivery, policy.window, held=delivery.held)
    )
    if due_at >= deadline and now < (last_attempt_at := _get_last_attempt_time(policy, deadline)):
        due_at = last_attempt_at
    due_at = max(due_at, now + timedelta(seconds=receipt_seconds))
    return Outcome(
        state=PENDING,
        attempt_status="awaiting_receipt",
        step=delivery.step + 1,
        deferrals=delivery.deferrals,
        due_at=due_at,
    )


def _get_final_state(delivery: DeliveryContext, result: AttemptResult, now: datetime) -> State:
    is_expired = delivery.replay_until is not None and now >= delivery.replay_until
    if result.error == "event_unavailable" and is_expired:
        return EXPIRED
    return _FINAL_STATE_BY_ERROR.get(result.error, FAILED_PERMANENT)


def _schedule_retry(
    policy: Policy, delivery: DeliveryContext, *, now: datetime, wait: float | None, retry_after: float | None
) -> Outcome:
    """Return an outcome that schedules the next attempt, or that finishes the delivery if none is possible.

    ``wait`` is the retry schedule's delay, or None if the schedule has no delays left. ``retry_after`` is the
    delay that the receiver asked for, if any. The longer of the two delays applies. Both are in seconds.
    """
    step, deferrals = delivery.step + 1, delivery.deferrals
    if retry_after is not None and deferrals < policy.free_deferrals:
        step, deferrals = delivery.step, deferrals + 1
    elif wait is None:
        return _keep_schedule(delivery, EXHAUSTED, "dead")
    scheduled_at = now + timedelta(seconds=wait or 0.0)
    due_at = max(scheduled_at, now + timedelta(seconds=retry_after or 0.0))
    expires_at = _get_expiry(policy, delivery)
    window_end = _get_period_end(delivery, policy.window, held=delivery.held)
    deadline = min(expires_at, window_end)
    if due_at >= deadline and now < (last_attempt_at := _get_last_attempt_time(policy, deadline)):
        due_at = max(scheduled_at, last_attempt_at) if scheduled_at < deadline else last_attempt_at
    if due_at >= expires_at:
        return _keep_schedule(delivery, EXPIRED, "dead")
    if due_at >= window_end:
        # The state is `exhausted` if the schedule's delay alone, without Retry-After, passes the window.
        is_exhausted = wait is not None and scheduled_at >= window_end
        return _keep_schedule(delivery, EXHAUSTED if is_exhausted else WINDOW_EXCEEDED, "dead")
    return Outcome(state=PENDING, attempt_status="failed", step=step, deferrals=deferrals, due_at=due_at)


def _get_last_attempt_time(policy: Policy, deadline: datetime) -> datetime:
    proportional_margins = [
        period / 10 for period in (policy.window, policy.time_to_live) if period is not None
    ]
    return deadline - timedelta(seconds=min([DEADLINE_MARGIN_SECONDS, *proportional_margins]))


def _get_expiry(policy: Policy, delivery: DeliveryContext) -> datetime:
    policy_expiry = _get_period_end(delivery, policy.time_to_live)
    return min(delivery.expires_at or NEVER, delivery.replay_until or NEVER, policy_expiry)


def _get_period_end(delivery: DeliveryContext, seconds: float | None, *, held: float = 0.0) -> datetime:
    """Return the end of a period that starts with the retry schedule and is extended by ``held`` seconds."""
    return NEVER if seconds is None else delivery.recorded_at + timedelta(seconds=seconds + held)


def _keep_schedule(delivery: DeliveryContext, state: str, status: AttemptStatus) -> Outcome:
    """Return an outcome that does not advance the retry schedule."""
    return Outcome(state=state, attempt_status=status, step=delivery.step, deferrals=delivery.deferrals)


def _get_retry_after(policy: Policy, result: AttemptResult, now: datetime) -> float | None:
    """Return Retry-After in seconds, limited to the allowed range, or None if it does not apply."""
    if result.ok or result.http_status not in policy.retry_after_on:
        return None
    seconds = result.retry_after_seconds or parse_retry_after(result.header("retry-after"), now)
    return None if seconds is None else min(max(seconds, MIN_WAIT_SECONDS), policy.max_wait)


def _get_hold_end(
    policy: Policy, due_at: datetime | None, now: datetime, retry_after: float | None
) -> datetime:
    """Return when requests to the endpoint can resume.

    A hold lasts at most as long as the policy's longest retry delay, so that one response cannot block the
    endpoint indefinitely.
    """
    seconds = min(retry_after or 0.0, policy.longest_wait)
    if due_at is not None:
        # The hold must not delay this delivery's own last attempt.
        seconds = min(seconds, (due_at - now).total_seconds())
    return now + timedelta(seconds=max(MIN_HOLD_SECONDS, seconds))


def _get_disable_reason(policy: Policy, result: AttemptResult, control: str | None) -> str | None:
    chat_error = CHAT_ERRORS.get(result.detail)
    is_gone = result.error == "status_410" or (chat_error and chat_error.effect is Effect.DISABLE_ENDPOINT)
    if policy.gone_disables and is_gone:
        return "gone"
    return "consumer" if control == DISABLE else None


def _classify_health(delivery: DeliveryContext, result: AttemptResult, control: str | None) -> Health:
    if result.ok:
        return "success"
    if delivery.trigger == "manual":
        return "none"
    # A status such as 400 or 413 rejects only one message. If it counted as a failure, one tenant's rejected
    # messages could block a shared receiver for all tenants.
    is_message_error = delivery.accepts_other_events and result.http_status in MESSAGE_ERROR_STATUSES
    is_internal = is_internal_error(result.error, result.detail)
    return "none" if is_internal or control == ABORT or is_message_error else "failure"
