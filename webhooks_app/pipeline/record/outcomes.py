"""What became of a request, and what follows from it: for its delivery, and for the endpoint's health.

The rules are those of `core.decide`, `core.breaker` and `core.health`, under the endpoint's policy.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from ...conf import current
from ...core.breaker import CLOSED, OPEN, BreakerFacts, after, due_again
from ...core.decide import Facts, Outcome, decide, taken
from ...core.health import (
    FIRST_WINDOW,
    TOO_MANY,
    Pace,
    begins_redirecting,
    next_warning,
    next_window,
    pace_of,
    should_disable,
    worst,
)
from ...core.ids import delivery_id
from ...core.retry import control_of, jitter_of
from ...core.states import AttemptResult
from ...models import EndpointState
from ..admission import Gate
from ..work import ClaimedDelivery, Done, HealthChange, leaves_until

# A receiver that has taken nothing for so long is not one that takes others.
TAKES_OTHERS = timedelta(days=1)
# The last second of the last year; what lies beyond it is no datetime.
LAST = 253_402_300_799.0


@dataclass(slots=True)
class JudgedAttempt:
    """A finished delivery with its outcome, ready to be recorded.

    `due_at` is when its delivery is to come due next, None where that stays as it was.
    """

    delivery: ClaimedDelivery
    done: Done
    outcome: Outcome
    result: AttemptResult
    pace: Pace
    due_at: datetime | None = None

    @property
    def ends(self) -> bool:
        """Whether this failure ended its delivery."""
        return self.outcome.attempt_status == "dead"

    @property
    def cause(self) -> str:
        """The attempt's name where it causes something: its event and number."""
        payload = self.done.payload
        return f"{payload.event_id if payload else ''}:{self.delivery.number}"

    @property
    def succeeded(self) -> bool:
        """Whether the receiver took it."""
        return self.outcome.attempt_status == "succeeded"

    @property
    def awaits(self) -> bool:
        """Whether the receiver took it, and has not signed for it yet."""
        return self.outcome.attempt_status == "awaiting_receipt"

    @property
    def is_probe(self) -> bool:
        """Whether its outcome may move an open breaker."""
        return self.delivery.trigger == "probe"


def judge(done: Done, gate: Gate, *, chance: float) -> JudgedAttempt:
    """Judge one finished delivery under its endpoint's policy; `chance` in [0, 1) is for its jitter."""
    if done.sent is None:
        raise ValueError("a released delivery has no outcome")
    delivery, result, policy = done.delivery, done.sent.result, gate.policy
    receipt_within = current().RECEIPT_SECONDS if gate.wants_receipts and not done.is_own else None
    if result.ok and receipt_within is None and control_of(result, policy) is None:
        outcome = taken(delivery.step, delivery.deferrals)
        return JudgedAttempt(delivery, done, outcome, result, pace_of(result))
    facts = Facts(
        trigger=delivery.trigger,
        step=delivery.step,
        deferrals=delivery.deferrals,
        recorded_at=datetime.fromtimestamp(delivery.started, UTC),
        held=delivery.held,
        expires_at=None if delivery.expires is None else _moment(delivery.expires),
        replay_until=_moment(leaves_until(delivery, gate, done.payload)),
        state=delivery.state,
        takes_others=_takes_others(gate, done.finished_at),
        receipt_within=receipt_within,
    )
    jitter = chance
    if policy.jitter_kind == "delivery" and not (delivery.is_ping or gate.gathers is not None):
        name = delivery_id(delivery.id, datetime.fromtimestamp(delivery.created, UTC))
        jitter = jitter_of(policy, delivery=name, step=delivery.step, chance=chance)
    outcome = decide(policy, facts, result, now=done.finished_at, jitter=jitter)
    due_at = outcome.due_at
    if due_at is None and outcome.attempt_status != "awaiting_receipt":
        due_at = _due_again(done, gate)
    return JudgedAttempt(delivery, done, outcome, result, pace_of(result), due_at)


def _takes_others(gate: Gate, now: datetime) -> bool:
    last = gate.state.last_success_at
    return gate.tenant_id is None and last is not None and now - last < TAKES_OTHERS


def _due_again(done: Done, gate: Gate) -> datetime | None:
    """Return when a delivery is due again after it failed as a probe."""
    breaker = gate.policy.breaker
    if done.delivery.trigger != "probe" or breaker is None:
        return None
    return due_again(breaker, done.finished_at)


def _moment(seconds: float) -> datetime:
    """Return the moment so many seconds after 1970; the last microseconds of 9999 round up to none."""
    return datetime.fromtimestamp(min(seconds, LAST), UTC)


_KINDS = {CLOSED: "webhook.breaker_closed", OPEN: "webhook.breaker_opened"}


def apply_outcomes(
    state: EndpointState, gate: Gate, outcomes: Sequence[JudgedAttempt], *, probing: bool, now: datetime
) -> list[HealthChange]:
    """Change an endpoint's locked state row as its outcomes say, in the order they came in.

    `probing`: the lease holds the probe of its breaker. Returns the changes that people hear of.
    """
    # Results of an earlier life (before a disable, an enable, another URL) say nothing about this one.
    current = [each for each in outcomes if each.delivery.generation == state.generation]
    health = _Health(state, gate, probing=probing, now=now)
    if current:
        health.apply(current)
    return health.changes


class _Health:
    """One endpoint's row, and the changes that come of what is done to it."""

    def __init__(self, state: EndpointState, gate: Gate, *, probing: bool, now: datetime) -> None:
        self.changes: list[HealthChange] = []
        self._state = state
        self._gate = gate
        self._policy = gate.policy
        self._probing = probing
        self._now = now

    def apply(self, outcomes: Sequence[JudgedAttempt]) -> None:
        """Apply outcomes of the endpoint's present life."""
        state, life = self._state, self._state.generation
        state.window = next_window(
            state.window, worst(each.pace for each in outcomes), self._gate.max_in_flight
        )
        asked = next((each for each in outcomes if each.outcome.disable), None)
        for each in outcomes:
            # Outcomes after a change in this batch belong to the previous generation and are ignored.
            if state.generation == life:
                self._move(each)
                if not self._is_echo(each):
                    self._move_breaker(each)
                # Only a failure of the receiver disables: old ones never do together with a fault of ours.
                failed = each.outcome.health == "failure"
                if failed and asked is None and should_disable(self._policy, state.health, self._now):
                    self._disable(each, "failing")
            until = each.outcome.hold_until
            if until is not None and (state.hold_until is None or state.hold_until < until):
                state.hold_until = until
        if asked is not None:
            self._disable(asked, asked.outcome.disable or "")

    def _is_echo(self, each: JudgedAttempt) -> bool:
        """Whether this is another 429 while the endpoint is already on hold for one.

        Those of one burst count for the breaker as one, or our own backlog would open it again and again.
        """
        hold_until = self._state.hold_until
        on_hold = hold_until is not None and each.done.finished_at < hold_until
        return on_hold and each.result.http_status == TOO_MANY

    def _move(self, each: JudgedAttempt) -> None:
        state, health = self._state, each.outcome.health
        if health == "none":
            return
        if health == "success":
            if state.warnings:
                self._tell(each, "webhook.recovered", "delivered")
            state.warnings, state.health_warning = 0, ""
            state.consecutive_failures = 0
            state.first_failure_at = state.failing_from = state.warn_at = None
            return
        if self._policy.warns_redirect and each.outcome.error == "redirect":
            self._warn_of_redirects(each)
        facts = state.health.after(health, each.done.finished_at, self._policy.auto_disable)
        state.consecutive_failures, state.failing_from = facts.consecutive, facts.failing_from
        state.first_failure_at, state.last_failure_at = facts.first_failure_at, facts.last_failure_at
        state.last_error = each.outcome.error
        state.warn_at = next_warning(self._policy, facts, state.warnings)

    def _warn_of_redirects(self, each: JudgedAttempt) -> None:
        """Look at the failure before this one, so it comes before this one is noted."""
        state = self._state
        begins = begins_redirecting(
            state.health_warning,
            last_error=state.last_error,
            last_failure_at=state.last_failure_at,
            at=each.done.finished_at,
        )
        if begins:
            self._tell(each, "webhook.warned", "redirect")
        state.health_warning = "redirect"

    def _move_breaker(self, each: JudgedAttempt) -> None:
        state, before = self._state, self._state.circuit
        moved = after(
            self._policy.breaker,
            before,
            health=each.outcome.health,
            probe=each.is_probe and self._probing and state.probe_until is not None,
            consecutive=state.consecutive_failures,
            error=each.outcome.error,
            at=each.done.finished_at,
        )
        state.circuit = moved
        # A probe of a round that fails leaves it open: it was so all the time, and the others may close it.
        if moved.state != before.state and moved.at != before.at:
            self._begin_chapter(moved, each, before)

    def _begin_chapter(self, moved: BreakerFacts, each: JudgedAttempt, before: BreakerFacts) -> None:
        """What was sent before it says nothing more, and the receiver is met with few requests."""
        state = self._state
        state.generation += 1
        state.window = FIRST_WINDOW
        state.probe_token = state.probe_until = None
        self._tell(each, _KINDS.get(moved.state, "webhook.breaker_half_opened"), moved.error or before.error)
        told = any(
            change.kind == "webhook.recovered" and change.cause == each.cause for change in self.changes
        )
        if moved.state == CLOSED and not told:
            self._tell(each, "webhook.recovered", "breaker_closed")

    def _disable(self, cause: JudgedAttempt, reason: str) -> None:
        state = self._state
        if state.enabled:
            state.enabled, state.disabled_reason, state.disabled_at = False, reason, self._now
            state.warn_at = None
            state.generation += 1
            self._tell(cause, "webhook.disabled", reason)

    def _tell(self, each: JudgedAttempt, kind: str, reason: str) -> None:
        at, key = each.done.finished_at, self._state.endpoint_id
        self.changes.append(HealthChange(kind, key, reason, cause=each.cause, at=at))
