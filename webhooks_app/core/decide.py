"""Decides what follows from one attempt.

``decide`` composes the rules of the other modules and adds what is about their order:

- A failed scheduled attempt advances ``step``. The delivery becomes ``failed_permanent`` after a final
  response, and ``exhausted`` when no wait is left.
- A delivery's deadline is the earliest of the policy's ``window`` and ``time_to_live``, the event's
  ``expires_at`` and the end of its replay window. A wait or Retry-After that leads past the deadline is
  shortened, so that a last attempt happens just before it. If that attempt fails, the delivery finishes
  immediately and keeps the error. At the ``window`` it becomes ``exhausted``, or ``window_exceeded`` if only
  Retry-After prevents another attempt. At the other deadlines it becomes ``expired``.
- A delivery that cannot be attempted is ``dead_lettered``, or ``expired`` if its body was removed at the end
  of the replay window. ``end_before_attempt`` finishes deliveries that were held past their deadline.
- A ``manual`` attempt or a ``probe`` that fails moves no schedule: it was asked for beside it. One that
  succeeds delivers. A final answer to a probe ends its delivery as it does after a scheduled attempt; after a
  manual one only the consumer's ``abort-message`` does.
- ``webhook-delivery: abort-message`` is about one message, and says nothing of the endpoint's health.
- A ``test`` stands outside of all accounting: no health, no hold, no disable. Its schedule is one attempt.
- ``webhook-delivery: disable`` on a failure disables the endpoint and leaves the delivery to its schedule.
  If the endpoint is still disabled then, the delivery is dead-lettered; enabled before, it lives on.
- Internal errors (``retry.OURS``) do not affect health. They use a step like any failure, except for an
  outage of the key service, which is retried with backoff until the deadline.
"""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Literal

from .health import TOO_MANY, Health
from .policies import Policy
from .retry import (
    ABORT,
    DISABLE,
    MIN_WAIT,
    OURS,
    Verdict,
    backoff,
    control_of,
    next_wait,
    parse_retry_after,
    verdict,
)
from .states import (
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

Trigger = Literal["schedule", "manual", "probe", "test"]
AttemptStatus = Literal["succeeded", "awaiting_receipt", "failed", "dead"]

# 429: RFC 6585 §4, 503: RFC 9110 §15.6.4. Both speak of the whole receiver, not of one message.
HOLDING = frozenset({TOO_MANY, 503})
# These speak of one message: its form, its size, its type, its content.
ABOUT_ONE = frozenset({400, 413, 415, 422})
# The shortest hold in seconds; also used after a 429 without Retry-After.
BREATH = 1.0
# The last attempt is due this many seconds before the deadline, or a tenth of the retry period if shorter.
LAST_TRY = 60.0
MAX_KEY_SERVICE_WAIT = 3_600.0
NEVER = datetime.max.replace(tzinfo=UTC)

_END_OF_ERROR: dict[str, State] = {
    "event_unavailable": DEAD_LETTERED,
    "endpoint_disabled": DEAD_LETTERED,
    "endpoint_deleted": DEAD_LETTERED,
    "payload_too_large": DEAD_LETTERED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What is known of a delivery before its attempt is judged. Times are aware.

    ``step`` is the position in ``policy.waits``; ``deferrals`` counts the waits that cost no step.
    ``recorded_at`` is when the schedule began: when the event was recorded, or replayed; ``held`` are the
    seconds since then that do not count towards the window. ``expires_at`` is the event's own. ``state`` is
    the delivery's, returned untouched where nothing follows from the attempt; "" for a ping, which is no
    delivery. ``takes_others``: several tenants share the receiver, and it has taken something lately.
    ``receipt_within``: a success counts only once the receiver has signed for it, so many seconds later at
    most; None: it counts at once.
    """

    trigger: Trigger
    step: int
    deferrals: int
    recorded_at: datetime
    expires_at: datetime | None
    replay_until: datetime | None
    held: float = 0.0
    state: str = PENDING
    takes_others: bool = False
    receipt_within: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What follows for the delivery, its attempt and its endpoint.

    ``state``, ``step`` and ``deferrals`` are the delivery's new values. ``due_at`` is when its schedule goes
    on: ``None`` for an ended one, and after an attempt beside the schedule. ``attempt_status`` is ``dead``
    when this failure ended the delivery. ``hold_until``: nothing else goes to the endpoint before then.
    ``disable``: why it is to be disabled, ``gone`` (a 410) or ``consumer`` (asked for), else ``None``.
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


def decide(policy: Policy, facts: Facts, result: AttemptResult, *, now: datetime, jitter: float) -> Outcome:
    """Return what follows from ``result``, received at ``now`` (aware), under ``policy``.

    ``jitter`` in [0, 1) spreads the next wait. Pure, and total: every result has an outcome.
    """
    asked = _asked_wait(policy, result, now)
    control = control_of(result, policy)
    course = _course(policy, facts, result, now=now, jitter=jitter, asked=asked, control=control)
    error = "receipt_missing" if course.attempt_status == "awaiting_receipt" else result.error
    course = replace(course, error="aborted_by_consumer" if control == ABORT else error)
    if facts.trigger == "test":
        return course
    return replace(
        course,
        hold_until=_hold_until(policy, result, course.due_at, now=now, asked=asked),
        disable=_disable(policy, result, control),
        health=_health(facts, result, control),
    )


@lru_cache(maxsize=256)
def taken(step: int, deferrals: int) -> Outcome:
    """Return what follows from a success that asks for nothing, as nearly all attempts end."""
    return Outcome(
        state=DELIVERED, attempt_status="succeeded", step=step, deferrals=deferrals, health="success"
    )


def end_before_attempt(
    policy: Policy,
    *,
    started: float,
    expires: float | None,
    replay_until: float,
    now: float,
    held: float = 0.0,
) -> State | None:
    """Return how a delivery ends whose attempt would start at ``now``, ``None`` when it may start.

    ``expired`` when the event is worth nothing any more or may not be replayed any more,
    ``window_exceeded`` when waiting has used up the policy's time. All times are seconds since 1970;
    ``started`` is when the schedule began, ``held`` how long since then it was paused or suspended.
    """
    life = policy.time_to_live
    if now >= replay_until or (expires is not None and now >= expires):
        return EXPIRED
    if life is not None and now >= started + life:
        return EXPIRED
    if policy.window is not None and now >= started + policy.window + held:
        return WINDOW_EXCEEDED
    return None


def _course(
    policy: Policy,
    facts: Facts,
    result: AttemptResult,
    *,
    now: datetime,
    jitter: float,
    asked: float | None,
    control: str | None,
) -> Outcome:
    """Return how the delivery goes on."""
    judged = verdict(result, policy)
    if judged is Verdict.SUCCESS and facts.receipt_within is not None and facts.trigger != "test":
        return _awaits(policy, facts, now=now, jitter=jitter, seconds=facts.receipt_within)
    if judged is Verdict.SUCCESS:
        return _stays(facts, DELIVERED, "succeeded")
    if facts.trigger == "test":
        return _stays(facts, EXHAUSTED, "failed")
    is_final = judged is Verdict.PERMANENT and (facts.trigger != "manual" or control == ABORT)
    if is_final and facts.state == PENDING:
        return _stays(facts, _final(facts, result, now), "dead")
    if facts.trigger != "schedule":
        return _stays(facts, facts.state, "failed")
    if (result.error, result.detail) == ("secret_unavailable", "no_answer"):
        # No request was sent, so the receiver keeps all of its attempts.
        age = (now - facts.recorded_at).total_seconds() - facts.held
        wait = backoff(age, minimum=min(policy.waits, default=MIN_WAIT), maximum=MAX_KEY_SERVICE_WAIT)
        return replace(_retry(policy, facts, now=now, wait=wait, asked=None), step=facts.step)
    return _retry(policy, facts, now=now, wait=next_wait(policy, facts.step, jitter), asked=asked)


def _awaits(policy: Policy, facts: Facts, *, now: datetime, jitter: float, seconds: float) -> Outcome:
    """Return the wait for a receipt, after which the delivery goes on as after a failure.

    Past its last wait ``step`` says so: the lease ends the delivery then, for nobody knows it now.
    """
    if facts.trigger != "schedule":
        due_at = now + timedelta(seconds=seconds) if facts.trigger == "probe" else None
        return replace(_stays(facts, facts.state, "awaiting_receipt"), due_at=due_at)
    wait = next_wait(policy, facts.step, jitter) or 0.0
    due_at = now + timedelta(seconds=wait)
    deadline = min(_end_of_life(policy, facts), _after_start(facts, policy.window, held=facts.held))
    if due_at >= deadline and now < (last_try := _last_try(policy, deadline)):
        due_at = last_try
    due_at = max(due_at, now + timedelta(seconds=seconds))
    return Outcome(
        state=PENDING,
        attempt_status="awaiting_receipt",
        step=facts.step + 1,
        deferrals=facts.deferrals,
        due_at=due_at,
    )


def _final(facts: Facts, result: AttemptResult, now: datetime) -> State:
    is_over = facts.replay_until is not None and now >= facts.replay_until
    if result.error == "event_unavailable" and is_over:
        return EXPIRED
    return _END_OF_ERROR.get(result.error, FAILED_PERMANENT)


def _retry(
    policy: Policy, facts: Facts, *, now: datetime, wait: float | None, asked: float | None
) -> Outcome:
    step, deferrals = facts.step + 1, facts.deferrals
    if asked is not None and deferrals < policy.free_deferrals:
        step, deferrals = facts.step, deferrals + 1
    elif wait is None:
        return _stays(facts, EXHAUSTED, "dead")
    soonest = now + timedelta(seconds=wait or 0.0)
    due_at = max(soonest, now + timedelta(seconds=asked or 0.0))
    life, window = _end_of_life(policy, facts), _after_start(facts, policy.window, held=facts.held)
    deadline = min(life, window)
    if due_at >= deadline and now < (last_try := _last_try(policy, deadline)):
        due_at = max(soonest, last_try) if soonest < deadline else last_try
    if due_at >= life:
        return _stays(facts, EXPIRED, "dead")
    if due_at >= window:
        is_last = wait is not None and soonest >= window
        return _stays(facts, EXHAUSTED if is_last else WINDOW_EXCEEDED, "dead")
    return Outcome(state=PENDING, attempt_status="failed", step=step, deferrals=deferrals, due_at=due_at)


def _last_try(policy: Policy, deadline: datetime) -> datetime:
    tenths = [period / 10 for period in (policy.window, policy.time_to_live) if period is not None]
    return deadline - timedelta(seconds=min([LAST_TRY, *tenths]))


def _end_of_life(policy: Policy, facts: Facts) -> datetime:
    own = _after_start(facts, policy.time_to_live)
    return min(facts.expires_at or NEVER, facts.replay_until or NEVER, own)


def _after_start(facts: Facts, seconds: float | None, *, held: float = 0.0) -> datetime:
    return NEVER if seconds is None else facts.recorded_at + timedelta(seconds=seconds + held)


def _stays(facts: Facts, state: str, status: AttemptStatus) -> Outcome:
    """Return an outcome after which the schedule does not go on."""
    return Outcome(state=state, attempt_status=status, step=facts.step, deferrals=facts.deferrals)


def _asked_wait(policy: Policy, result: AttemptResult, now: datetime) -> float | None:
    """Return the capped Retry-After in seconds, a second at least; ``None`` when it asks for nothing."""
    if result.ok or result.http_status not in policy.retry_after_on:
        return None
    seconds = parse_retry_after(result.header("retry-after"), now)
    return None if seconds is None else min(max(seconds, MIN_WAIT), policy.max_wait)


def _hold_until(
    policy: Policy, result: AttemptResult, due_at: datetime | None, *, now: datetime, asked: float | None
) -> datetime | None:
    """Return the end of the endpoint's silence: one answer to one delivery never makes it a very long one."""
    if result.http_status not in HOLDING or (asked is None and result.http_status != TOO_MANY):
        return None
    seconds = min(asked or 0.0, policy.longest_wait)
    if due_at is not None:
        # Its silence must not hold the last try of the delivery itself.
        seconds = min(seconds, (due_at - now).total_seconds())
    return now + timedelta(seconds=max(BREATH, seconds))


def _disable(policy: Policy, result: AttemptResult, control: str | None) -> str | None:
    if policy.gone_disables and result.error == "status_410":
        return "gone"
    return "consumer" if control == DISABLE else None


def _health(facts: Facts, result: AttemptResult, control: str | None) -> Health:
    if result.ok:
        return "success"
    # Counted as the receiver's failure, one tenant's refused messages could close it to all.
    is_about_one = facts.takes_others and result.http_status in ABOUT_ONE
    return "none" if result.error in OURS or control == ABORT or is_about_one else "failure"
