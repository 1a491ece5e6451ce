"""Responsiveness, latency smoothing and automatic disabling."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.retries.health import (
    FailureStreak,
    Health,
    Responsiveness,
    classify_responsiveness,
    count_due_warnings,
    get_disable_progress,
    get_next_warning_time,
    get_worst_responsiveness,
    is_new_redirect,
    should_disable,
    smooth_latency,
)
from webhooks_app.core.retries.policies import STANDARD, STRICT, AutoDisable
from webhooks_app.core.states import AttemptResult

NOW = datetime(2026, 10, 22, 10, tzinfo=UTC)
HOUR, DAY = timedelta(hours=1), timedelta(hours=24)


def test_worst_result_in_batch_is_used() -> None:
    assert get_worst_responsiveness(["responded", "hung", "unknown"]) == "hung"
    assert get_worst_responsiveness(["hung", "busy", "responded"]) == "busy"
    assert get_worst_responsiveness(["unknown", "responded"]) == "responded"
    assert get_worst_responsiveness([]) == "responded"


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (AttemptResult(duration_ms=1001), "responded"),
        (AttemptResult(error="status_5xx", http_status=500, duration_ms=20), "responded"),
        (AttemptResult(error="status_4xx", http_status=429, duration_ms=20), "busy"),
        (AttemptResult(error="status_4xx", http_status=429, duration_ms=2000), "busy"),
        (AttemptResult(error="timeout", duration_ms=300), "hung"),
        (AttemptResult(error="connect", detail="connect_timeout"), "unreachable"),
        (AttemptResult(error="dns", detail="dns_timeout"), "unreachable"),
        (AttemptResult(error="tls", detail="timeout"), "unreachable"),
        (AttemptResult(error="connect", detail="refused"), "responded"),
        (AttemptResult(error="tls", detail="expired"), "responded"),
        (AttemptResult(error="invalid_response", detail="timeout"), "responded"),
    ],
)
def test_responsiveness_classification(result: AttemptResult, expected: Responsiveness) -> None:
    assert classify_responsiveness(result) == expected


def failing(consecutive: int, start: datetime | None, last: datetime | None = None) -> FailureStreak:
    return FailureStreak(consecutive, start, last or start, start)


@pytest.mark.parametrize(
    ("consecutive", "first", "expected"),
    [
        (100, NOW - DAY, True),
        (1000, NOW - 9 * DAY, True),
        (99, NOW - 9 * DAY, False),
        (100, NOW - DAY + timedelta(seconds=1), False),
        (10_000, NOW, False),
        (100, None, False),
        (0, None, False),
    ],
)
def test_standard_disables_after_100_failures_over_a_day(
    consecutive: int, first: datetime | None, expected: bool
) -> None:
    assert should_disable(STANDARD, failing(consecutive, first), NOW) is expected


def test_a_policy_without_the_rule_never_disables_or_warns() -> None:
    lenient = replace(STANDARD, auto_disable=None)
    assert not should_disable(lenient, failing(10**6, NOW - 365 * DAY), NOW)
    assert count_due_warnings(lenient, failing(10**6, NOW - 365 * DAY), NOW) == 0
    assert (
        count_due_warnings(STANDARD, failing(10**6, NOW - 365 * DAY), NOW) == 0
    )  # it has a rule but no warnings


def test_consecutive_failures_are_counted() -> None:
    facts = FailureStreak()
    for hour in range(3):
        facts = facts.after_attempt("failure", NOW + hour * HOUR, None)
    assert facts == FailureStreak(3, NOW, NOW + 2 * HOUR, NOW)
    assert facts.after_attempt("none", NOW, STRICT.auto_disable) is facts
    assert facts.after_attempt("success", NOW, STRICT.auto_disable) == FailureStreak()


def test_out_of_order_results_keep_latest_failure_time() -> None:
    facts = FailureStreak().after_attempt("failure", NOW + HOUR, None).after_attempt("failure", NOW, None)
    assert facts.last_failure_at == NOW + HOUR


@given(st.lists(st.sampled_from(["success", "failure", "none"])))
def test_only_failures_since_last_success_count(outcomes: list[Health]) -> None:
    facts = FailureStreak()
    for index, outcome in enumerate(outcomes):
        facts = facts.after_attempt(outcome, NOW + timedelta(seconds=index), None)
    start = max((index for index, outcome in enumerate(outcomes) if outcome == "success"), default=-1)
    failures = [index for index in range(start + 1, len(outcomes)) if outcomes[index] == "failure"]
    assert facts.consecutive == len(failures)
    first, last = (NOW + timedelta(seconds=failures[end]) if failures else None for end in (0, -1))
    assert facts == FailureStreak(len(failures), first, last, first)


def test_failing_once_more_after_enabling_does_not_disable_again() -> None:
    facts = FailureStreak().after_attempt("failure", NOW, STANDARD.auto_disable)
    assert not should_disable(STANDARD, facts, NOW + 9 * DAY)


def after_failures(
    rule: AutoDisable | None, *hours: float, before: FailureStreak | None = None
) -> FailureStreak:
    facts = before or FailureStreak()
    for hour in hours:
        facts = facts.after_attempt("failure", NOW + hour * HOUR, rule)
    return facts


@pytest.mark.parametrize(
    ("hours", "start"),
    [
        ((0,), 0),
        ((0, 24), 0),  # not later than 24 hours after
        ((0, 24.01), 24.01),  # a new burst
        ((0, 11.99, 36), 36),  # 11.99 hours do not start the failure period, so a new burst begins.
        ((0, 12, 36.01, 100, 1000), 0),  # 12 hours start the period, and then only a success ends it.
        ((0, 30, 60, 90, 120), 120),  # Sporadic failures never start it.
        ((0, 30, 31, 42, 100), 30),
        ((0, 11, 22), 0),
    ],
)
def test_start_of_strict_failure_period(hours: tuple[float, ...], start: float) -> None:
    facts = after_failures(STRICT.auto_disable, *hours)
    assert facts.failing_from == NOW + start * HOUR
    assert (facts.consecutive, facts.first_failure_at) == (len(hours), NOW)


def test_failure_period_starts_at_first_failure_by_default() -> None:
    assert after_failures(STANDARD.auto_disable, 0, 100, 1000).failing_from == NOW
    assert after_failures(None, 0, 100, 1000).failing_from == NOW


def test_rows_from_before_the_rule_count_from_their_first_failure() -> None:
    old = FailureStreak(consecutive=5, first_failure_at=NOW)
    assert after_failures(STRICT.auto_disable, 1, before=old).failing_from == NOW
    assert should_disable(STANDARD, replace(old, consecutive=100), NOW + DAY)
    assert not should_disable(STRICT, old, NOW + 9 * DAY)  # The time of the last failure is unknown.


@pytest.mark.parametrize(
    ("hours", "at", "expected"),
    [
        ((0,), 1000, 0),
        ((0, 11.99), 1000, 0),
        ((0, 12), 12, 0.1),
        ((0, 12), 60, 0.5),
        ((0, 12), 72, 0.6),
        ((0, 24), 120, 1),
        ((0, 30, 42), 42, 0.1),
        ((0, 30, 42), 150, 1),
        ((0, 12), -5, 0),
    ],
)
def test_strict_disable_progress(hours: tuple[float, ...], at: float, expected: float) -> None:
    rule = STRICT.auto_disable
    assert rule is not None
    facts, now = after_failures(rule, *hours), NOW + at * HOUR
    assert get_disable_progress(rule, facts, now) == pytest.approx(expected)
    assert should_disable(STRICT, facts, now) is (expected >= 1)
    assert count_due_warnings(STRICT, facts, now) == (expected >= 0.6)


def test_warns_at_72_hours_and_disables_at_120() -> None:
    facts = after_failures(STRICT.auto_disable, 0, 6, 13)
    second = timedelta(seconds=1)
    assert count_due_warnings(STRICT, facts, NOW + 72 * HOUR - second) == 0
    assert count_due_warnings(STRICT, facts, NOW + 72 * HOUR) == 1
    assert get_next_warning_time(STRICT, facts, 0) == NOW + 72 * HOUR
    assert get_next_warning_time(STRICT, facts, 1) is None
    assert get_next_warning_time(STRICT, after_failures(STRICT.auto_disable, 0, 6), 0) is None, (
        "no clock runs yet"
    )
    assert not should_disable(STRICT, facts, NOW + 120 * HOUR - second)
    assert should_disable(STRICT, facts, NOW + 120 * HOUR)
    assert count_due_warnings(STRICT, facts.after_attempt("success", NOW, None), NOW + 120 * HOUR) == 0


def test_progress_is_minimum_of_count_and_duration_fractions() -> None:
    rule = AutoDisable(failures=10, span=100, warnings=(0.25, 0.5))
    ago = NOW - timedelta(seconds=40)
    assert get_disable_progress(rule, failing(3, ago), NOW) == pytest.approx(0.3)
    assert get_disable_progress(rule, failing(9, ago), NOW) == pytest.approx(0.4)
    policy = replace(STANDARD, auto_disable=rule)
    assert [
        count_due_warnings(policy, failing(9, NOW - timedelta(seconds=age)), NOW) for age in (24, 25, 50, 500)
    ] == [0, 1, 2, 2]
    assert get_next_warning_time(policy, failing(4, ago), 0) == ago + timedelta(seconds=25)
    assert get_next_warning_time(policy, failing(4, ago), 1) is None, "it takes five failures, too"


def test_rule_can_use_only_failure_count() -> None:
    policy = replace(STANDARD, auto_disable=AutoDisable(failures=3, span=0))
    assert [should_disable(policy, failing(count, NOW), NOW) for count in (0, 2, 3)] == [False, False, True]


RULES = st.builds(
    AutoDisable,
    failures=st.integers(1, 10),
    span=st.integers(0, 100).map(float),
    start_within=st.none() | st.integers(1, 30).map(float),
    start_span=st.integers(0, 50).map(float),
)


@given(RULES, st.lists(st.tuples(st.integers(0, 60), st.booleans()), max_size=40))
def test_disabling_requires_failure_count_and_duration(
    rule: AutoDisable, steps: list[tuple[int, bool]]
) -> None:
    policy, facts, now = replace(STANDARD, auto_disable=rule), FailureStreak(), NOW
    row: list[datetime] = []
    for gap, ok in steps:
        now += timedelta(seconds=gap)
        row = [] if ok else [*row, now]
        facts = facts.after_attempt("success" if ok else "failure", now, rule)
        assert facts.failing_from is None if ok else facts.failing_from in row
        if should_disable(policy, facts, now):
            start = facts.failing_from
            assert start is not None
            assert len(row) >= rule.failures
            assert (now - start).total_seconds() >= rule.span
            assert (row[-1] - start).total_seconds() >= rule.start_span


@pytest.mark.parametrize(
    ("old", "sample", "expected"),
    [(None, 120, 120), (100, 200, 120), (200, 100, 180), (100, 100, 100), (100, 101, 100), (0, 0, 0)],
)
def test_latency_is_smoothed(old: int | None, sample: int, expected: int) -> None:
    assert smooth_latency(old, sample) == expected


@given(st.integers(0, 10**6), st.integers(0, 10**6))
def test_latency_converges_on_constant_samples(old: int, sample: int) -> None:
    for _ in range(80):
        old = smooth_latency(old, sample)
    assert abs(old - sample) <= 3


@pytest.mark.parametrize(
    ("warning", "last_error", "ago", "expected"),
    [
        ("", "", None, True),
        ("", "timeout", HOUR, True),
        ("", "redirect", HOUR, False),
        ("", "redirect", DAY - timedelta(microseconds=1), False),
        ("", "redirect", DAY, True),
        # The attempts were recorded out of order.
        ("", "redirect", -HOUR, False),
        ("redirect", "redirect", 3 * DAY, False),
        ("redirect", "timeout", 3 * DAY, False),
    ],
)
def test_new_redirect_detection(warning: str, last_error: str, ago: timedelta | None, expected: bool) -> None:
    last = None if ago is None else NOW - ago
    begins = is_new_redirect(warning, last_error=last_error, last_failure_at=last, at=NOW)
    assert begins is expected


def test_intermittent_redirects_warn_once() -> None:
    started, last = 0, None
    for hour in range(0, 24 * 7, 2):
        at = NOW + hour * HOUR
        started += is_new_redirect("", last_error="redirect" if last else "", last_failure_at=last, at=at)
        last = at
    assert started == 1
