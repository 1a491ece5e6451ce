"""Endpoint health rules: responsiveness, warnings and automatic disabling."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from ..states import AttemptResult
from .policies import AutoDisable, Policy

# How an attempt counts toward an endpoint's health. "none" means that the attempt is ignored.
Health = Literal["success", "failure", "none"]
# How the receiver coped with a request. `classify_responsiveness()` defines the values.
Responsiveness = Literal["unknown", "responded", "hung", "busy", "unreachable"]

# RFC 6585 §4
TOO_MANY_REQUESTS = 429
# An endpoint whose responses take longer than this on average is slow.
SLOW_MS = 1000
# A 503 response indicates a rate limiter after this many consecutive failures. Concurrent failures often
# arrive before the successes, so they must also amount to this share of the concurrent requests.
RATE_LIMITER_FAILURES = 8
RATE_LIMITER_FAILURE_SHARE = 2 / 3

# A redirect triggers a new warning if the previous redirect was at least this long ago.
REDIRECT_RESET_INTERVAL = timedelta(hours=24)

_BEST_TO_WORST: tuple[Responsiveness, ...] = ("unknown", "responded", "hung", "busy", "unreachable")

_CONNECTION_ERRORS = frozenset({"dns", "tls", "connect"})


@dataclass(frozen=True, slots=True)
class FailureStreak:
    """The count and times of consecutive failures since the endpoint was last enabled.

    ``failing_from`` is the start of the period that counts toward automatic disabling. It is normally the
    time of the first failure. If the ``AutoDisable`` rule sets ``start_within``, a long gap between two
    failures can restart the period. An outage of the sender's network is removed from this period and from
    ``consecutive``, which can therefore be 0 although ``first_failure_at`` is set.
    """

    consecutive: int = 0
    first_failure_at: datetime | None = None
    last_failure_at: datetime | None = None
    failing_from: datetime | None = None

    def after_attempt(self, health: Health, at: datetime, rule: AutoDisable | None) -> FailureStreak:
        """Return the streak after an attempt that finished at ``at``."""
        if health == "none":
            return self
        if health == "success":
            return FailureStreak()
        return FailureStreak(
            consecutive=self.consecutive + 1,
            first_failure_at=self.first_failure_at or at,
            last_failure_at=at if self.last_failure_at is None else max(at, self.last_failure_at),
            failing_from=self._get_next_failing_from(at, rule),
        )

    def _get_next_failing_from(self, at: datetime, rule: AutoDisable | None) -> datetime:
        start = self.failing_from or self.first_failure_at
        if start is None or not self.consecutive:
            return at
        last_failure_at = self.last_failure_at or start
        if (
            rule is None
            or rule.start_within is None
            or last_failure_at - start >= timedelta(seconds=rule.start_span)
        ):
            return start
        return at if at - last_failure_at > timedelta(seconds=rule.start_within) else start


def get_disable_progress(rule: AutoDisable, streak: FailureStreak, now: datetime) -> float:
    """Return the progress toward automatic disabling. The endpoint is disabled at 1 or more.

    The rule requires both a number of failures and a duration, so the result is the smaller of the two
    fractions reached. For example, 50 of 100 failures and 6 of 24 hours give 0.25. The required duration
    keeps a brief outage from disabling a busy endpoint. The required number of failures keeps a few failures
    from disabling an endpoint that is rarely used.
    """
    start = _get_failure_period_start(rule, streak)
    if start is None:
        return 0.0
    failing_seconds = max(0.0, (now - start).total_seconds())
    return min(streak.consecutive / rule.failures, failing_seconds / rule.span if rule.span else 1.0)


def _get_failure_period_start(rule: AutoDisable, streak: FailureStreak) -> datetime | None:
    """Return the start of the failure period that counts toward disabling, or None if it has not begun."""
    start, last = streak.failing_from or streak.first_failure_at, streak.last_failure_at
    if start is None or not rule.start_span:
        return start
    return start if last is not None and last - start >= timedelta(seconds=rule.start_span) else None


def should_disable(policy: Policy, streak: FailureStreak, now: datetime) -> bool:
    """Return whether the endpoint has reached the policy's thresholds for automatic disabling."""
    rule = policy.auto_disable
    return rule is not None and get_disable_progress(rule, streak, now) >= 1.0


def count_due_warnings(policy: Policy, streak: FailureStreak, now: datetime) -> int:
    """Return how many of the policy's warning thresholds have been reached."""
    rule = policy.auto_disable
    if rule is None or not rule.warnings:
        return 0
    progress = get_disable_progress(rule, streak, now)
    return sum(progress >= fraction for fraction in rule.warnings)


def get_next_warning_time(policy: Policy, streak: FailureStreak, sent_count: int) -> datetime | None:
    """Return when the next warning about automatic disabling is due.

    Return None if all warnings have been sent, or if the next warning requires more failures.
    """
    rule = policy.auto_disable
    if rule is None or sent_count >= len(rule.warnings):
        return None
    start, fraction = _get_failure_period_start(rule, streak), rule.warnings[sent_count]
    if start is None or streak.consecutive / rule.failures < fraction:
        return None
    return start + timedelta(seconds=fraction * rule.span)


def is_new_redirect(warning: str, *, last_error: str, last_failure_at: datetime | None, at: datetime) -> bool:
    """Return whether a redirect at ``at`` should trigger a new warning.

    ``warning`` is the endpoint's current health warning. No new warning is triggered if that is already the
    redirect warning, or if the previous failure was a redirect within `REDIRECT_RESET_INTERVAL`. A receiver
    that alternates between redirects and successes therefore causes only one warning.
    """
    if warning == "redirect":
        return False
    return (
        last_error != "redirect" or last_failure_at is None or at - last_failure_at >= REDIRECT_RESET_INTERVAL
    )


def smooth_latency(old_ms: int | None, sample_ms: int) -> int:
    """Return the moving average of response times in milliseconds. The new sample has a weight of 20%."""
    return sample_ms if old_ms is None else round(old_ms + (sample_ms - old_ms) / 5)


def classify_responsiveness(result: AttemptResult) -> Responsiveness:
    """Classify an attempt for adaptive concurrency.

    The result is `busy` for any 429 response, `hung` if the response timed out, `unreachable` if the
    connection did, and `responded` otherwise. It is `unknown` if the sender was interrupted during the
    attempt.
    """
    if result.http_status == TOO_MANY_REQUESTS:
        return "busy"
    if result.interrupted_ms:
        return "unknown"
    if result.error in _CONNECTION_ERRORS and result.detail.endswith("timeout"):
        return "unreachable"
    return "hung" if result.error == "timeout" else "responded"


def should_slow_down(policy: Policy, *, consecutive_failures: int, in_flight: int) -> bool:
    """Return whether to treat a 503 response just after a success like a 429.

    A rate limiter rejects almost all of a backlog, whereas one faulty server fails only a part. Fewer
    failures are enough if they would soon open the circuit breaker.
    """
    if policy.holds_on_503:
        return True
    minimum = RATE_LIMITER_FAILURES
    if policy.breaker is not None:
        minimum = min(minimum, max(2, policy.breaker.failures // 2))
    return consecutive_failures >= max(minimum, RATE_LIMITER_FAILURE_SHARE * in_flight)


def get_worst_responsiveness(classifications: Iterable[Responsiveness]) -> Responsiveness:
    """Return the worst classification in a batch of attempts, or `responded` for an empty batch."""
    return max(classifications, key=_BEST_TO_WORST.index, default="responded")
