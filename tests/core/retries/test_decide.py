"""The outcome of an attempt under the `standard` policy and its variations."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.state_transitions import ALLOWED_TRANSITIONS
from webhooks_app.core.retries.decide import (
    AttemptStatus,
    DeliveryContext,
    Outcome,
    Trigger,
    check_deadlines,
    decide,
    get_success_outcome,
)
from webhooks_app.core.retries.policies import PRESETS, STANDARD, Policy
from webhooks_app.core.retries.retry import INTERNAL_ERRORS, get_status_error
from webhooks_app.core.states import ERRORS, FINAL_STATES, UNDELIVERED_STATES, AttemptResult, State

NOW = datetime(2026, 10, 22, 10, tzinfo=UTC)
FACTS = DeliveryContext(
    trigger="schedule",
    step=0,
    deferrals=0,
    recorded_at=NOW,
    expires_at=None,
    replay_until=NOW + timedelta(days=30),
)


def reply(status: int, **headers: str) -> AttemptResult:
    named = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    return AttemptResult(error=get_status_error(status), http_status=status, headers=named)


def after(result: AttemptResult, policy: Policy = STANDARD, jitter: float = 0.5, **facts: Any) -> Outcome:
    return decide(policy, replace(FACTS, **facts), result, now=NOW, jitter=jitter)


def seconds(outcome: Outcome) -> float | None:
    return None if outcome.due_at is None else (outcome.due_at - NOW).total_seconds()


@pytest.mark.parametrize("trigger", get_args(Trigger))
def test_success_delivers(trigger: str) -> None:
    outcome = after(reply(204), trigger=trigger, step=3, deferrals=1)
    assert outcome == Outcome(
        state="delivered",
        attempt_status="succeeded",
        error="",
        due_at=None,
        step=3,
        deferrals=1,
        hold_until=None,
        disable=None,
        health="none" if trigger == "test" else "success",
    )
    assert trigger == "test" or get_success_outcome(3, 1) == outcome


def test_success_after_expiry_still_delivers() -> None:
    assert after(reply(200), expires_at=NOW - timedelta(days=1)).state == "delivered"


def test_delivery_is_exhausted_after_thirteen_attempts() -> None:
    facts, now, offsets = FACTS, NOW, []
    while True:
        offsets.append((now - NOW).total_seconds())
        outcome = decide(STANDARD, facts, reply(500), now=now, jitter=0.5)
        if outcome.due_at is None:
            break
        assert (outcome.state, outcome.attempt_status, outcome.error) == ("pending", "failed", "status_5xx")
        now = outcome.due_at
        facts = replace(facts, step=outcome.step)
    # fmt: off
    assert offsets == [
        0, 30, 150, 750, 2550, 6150, 13_350, 27_750, 56_550, 99_750, 142_950, 186_150, 254_550,
    ]
    # fmt: on
    assert (outcome.state, outcome.attempt_status, outcome.error) == ("exhausted", "dead", "status_5xx")


@pytest.mark.parametrize(
    ("result", "state", "error", "disable", "health"),
    [
        (reply(410), "failed_permanent", "status_410", "gone", "failure"),
        (reply(410, webhook_delivery="disable"), "failed_permanent", "status_410", "gone", "failure"),
        (
            reply(503, webhook_delivery="abort-message"),
            "failed_permanent",
            "aborted_by_consumer",
            None,
            "none",
        ),
        (
            reply(410, webhook_delivery="abort-message"),
            "failed_permanent",
            "aborted_by_consumer",
            "gone",
            "none",
        ),
        (reply(404, webhook_delivery="disable"), "pending", "status_4xx", "consumer", "failure"),
        (reply(200, webhook_delivery="disable"), "delivered", "", "consumer", "success"),
        (reply(200, webhook_delivery="abort-message"), "delivered", "", None, "success"),
        (reply(302), "pending", "redirect", None, "failure"),
        (reply(404), "pending", "status_4xx", None, "failure"),
        (reply(103), "pending", "invalid_response", None, "failure"),
        (AttemptResult(error="ssrf_blocked"), "pending", "ssrf_blocked", None, "failure"),
        (AttemptResult(error="dns"), "pending", "dns", None, "failure"),
        (AttemptResult(error="secret_unavailable"), "pending", "secret_unavailable", None, "none"),
        (AttemptResult(error="worker_lost"), "pending", "worker_lost", None, "none"),
        (AttemptResult(error="event_unavailable"), "dead_lettered", "event_unavailable", None, "none"),
        (AttemptResult(error="payload_too_large"), "dead_lettered", "payload_too_large", None, "none"),
        (AttemptResult(error="endpoint_deleted"), "dead_lettered", "endpoint_deleted", None, "none"),
        (AttemptResult(error="endpoint_disabled"), "dead_lettered", "endpoint_disabled", None, "none"),
    ],
)
def test_scheduled_attempt_outcomes(
    result: AttemptResult, state: str, error: str, disable: str | None, health: str
) -> None:
    outcome = after(result)
    assert (outcome.state, outcome.error, outcome.disable, outcome.health) == (state, error, disable, health)
    status = {"pending": "failed", "delivered": "succeeded"}.get(state, "dead")
    assert outcome.attempt_status == status
    assert (seconds(outcome), outcome.step) == ((30, 1) if state == "pending" else (None, 0))


def test_policy_can_keep_endpoint_enabled_after_410() -> None:
    outcome = after(reply(410), replace(STANDARD, gone_disables=False))
    assert (outcome.state, outcome.disable) == ("failed_permanent", None)


@pytest.mark.parametrize(
    ("status", "value", "wait", "hold"),
    [
        (429, "120", 120, 120),
        (503, "120", 120, 120),
        (503, "10", 30, 10),
        (503, "0", 30, 1),
        (503, "abc", 30, None),
        (429, "0", 30, 1),
        (500, "120", 120, None),
        (404, "120", 120, None),
        (302, "120", 120, None),
        (103, "120", 30, None),
        (429, "999999999", 86_400, 68_400),
        (429, "Thu, 22 Oct 2026 10:02:00 GMT", 120, 120),
        (429, "Thu, 22 Oct 2020 10:02:00 GMT", 30, 1),
        (429, "Fri, 31 Dec 9999 23:59:59 GMT", 86_400, 68_400),
        (429, "-1", 30, 1),
        (429, "1.5", 30, 1),
        (429, "abc", 30, 1),
        (429, "9" * 5000, 30, 1),
    ],
    ids=lambda value: str(value)[:20],
)
def test_retry_after_raises_the_wait_and_holds_the_endpoint(
    status: int, value: str, wait: float, hold: float | None
) -> None:
    outcome = after(reply(status, retry_after=value))
    assert (seconds(outcome), outcome.step, outcome.deferrals) == (wait, 1, 0)
    assert outcome.hold_until == (None if hold is None else NOW + timedelta(seconds=hold))


@pytest.mark.parametrize(
    ("policy", "silence"), [("standard", 68_400), ("strict", 86_400), ("exponential", 122_880), ("quick", 8)]
)
def test_hold_is_capped_at_longest_retry_delay(policy: str, silence: float) -> None:
    outcome = after(reply(503, retry_after="999999999"), PRESETS[policy])
    assert outcome.hold_until == NOW + timedelta(seconds=silence)
    once = after(reply(503, retry_after="9999"), replace(PRESETS[policy], waits=()))
    assert once.hold_until == NOW + timedelta(seconds=1)


def test_retry_after_is_ignored_on_success_or_conflict() -> None:
    assert after(reply(200, retry_after="120")).hold_until is None
    twice = replace(reply(429), headers=(("Retry-After", "60"), ("Retry-After", "90")))
    assert seconds(after(twice)) == 30


def test_429_without_retry_after_holds_endpoint_briefly() -> None:
    assert after(reply(429)).hold_until == NOW + timedelta(seconds=1)
    assert after(reply(429), replace(STANDARD, retry_after_on=frozenset())).hold_until is not None
    assert after(reply(503)).hold_until is None


def test_the_last_failure_still_holds_the_endpoint() -> None:
    outcome = after(reply(503, retry_after="60"), step=12)
    assert (outcome.state, outcome.hold_until) == ("exhausted", NOW + timedelta(seconds=60))


def test_free_deferrals_do_not_advance_schedule() -> None:
    policy = replace(STANDARD, free_deferrals=3, retry_after_on=frozenset({429, 503}))
    busy = reply(429, retry_after="40")
    first, last, over = (after(busy, policy, step=4, deferrals=used) for used in (0, 2, 3))
    assert (first.step, first.deferrals, seconds(first)) == (4, 1, 3600)
    assert (last.step, last.deferrals) == (4, 3)
    assert (over.step, over.deferrals) == (5, 3)
    assert after(reply(429), policy, step=4).step == 5
    assert after(reply(500, retry_after="40"), policy, step=4).step == 5
    at_the_end = after(busy, policy, step=12)
    assert (at_the_end.state, seconds(at_the_end), at_the_end.step) == ("pending", 40, 12)
    immediate = after(reply(503, retry_after="0"), policy, step=12)
    assert (immediate.state, seconds(immediate), immediate.deferrals) == ("pending", 1, 1)
    assert after(busy, policy, step=12, deferrals=3).state == "exhausted"


@pytest.mark.parametrize("field", ["expires_at", "replay_until"])
@pytest.mark.parametrize(
    ("ahead", "state"), [(29, "expired"), (30, "expired"), (31, "pending"), (-5, "expired")]
)
def test_delivery_finishes_if_retry_would_miss_deadline(field: str, ahead: int, state: str) -> None:
    outcome = after(reply(500), **{field: NOW + timedelta(seconds=ahead)})
    assert (outcome.state, outcome.error) == (state, "status_5xx")
    assert outcome.attempt_status == ("dead" if state == "expired" else "failed")
    assert outcome.health == "failure"


@pytest.mark.parametrize("limit", ["expires_at", "replay_until", "window", "time_to_live"])
def test_retry_after_past_deadline_schedules_last_attempt(limit: str) -> None:
    """The last attempt is a minute before the deadline. With less time left, the delivery finishes."""
    policy, facts, ends = STANDARD, {}, "expired"
    if limit in ("window", "time_to_live"):
        policy, ends = replace(STANDARD, **{limit: 600.0}), ends if limit != "window" else "window_exceeded"
    else:
        facts = {limit: NOW + timedelta(seconds=600)}
    busy = reply(503, retry_after="600")
    first = after(busy, policy, **facts)
    assert (first.state, seconds(first)) == ("pending", 540)
    assert first.due_at is not None
    assert first.hold_until is not None
    assert first.hold_until <= first.due_at, "the endpoint's silence does not hold it"
    assert seconds(after(reply(503, retry_after="599"), policy, **facts)) == 599
    last = decide(policy, replace(FACTS, **facts), busy, now=first.due_at, jitter=0.5)
    assert (last.state, last.error, last.attempt_status) == (ends, "status_5xx", "dead")


@pytest.mark.parametrize("limit", ["window", "time_to_live"])
@pytest.mark.parametrize(("period", "last_attempt"), [(60, 54), (3_600, 3_540)])
def test_last_attempt_is_just_before_the_policys_deadline(limit: str, period: int, last_attempt: int) -> None:
    policy = replace(STANDARD, waits=(7_200,), **{limit: period})
    assert after(reply(500), policy).due_at == NOW + timedelta(seconds=last_attempt)


@pytest.mark.parametrize("limit", ["expires_at", "replay_until"])
def test_last_attempt_is_just_before_the_events_deadline(limit: str) -> None:
    outcome = after(reply(500), replace(STANDARD, waits=(7_200,)), **{limit: NOW + timedelta(hours=1)})
    assert outcome.due_at == NOW + timedelta(minutes=59)


def test_retry_window_ends_schedule() -> None:
    policy = replace(STANDARD, window=100.0)
    assert after(reply(500), policy).state == "pending"
    assert after(reply(500), policy, recorded_at=NOW - timedelta(seconds=69)).state == "pending"
    assert after(reply(500), policy, recorded_at=NOW - timedelta(seconds=90)).state == "exhausted"


def test_only_a_retry_after_that_leads_past_the_window_exceeds_it() -> None:
    policy = replace(STANDARD, window=1000.0, free_deferrals=1)
    late = {"recorded_at": NOW - timedelta(seconds=960)}
    assert after(reply(503, retry_after="39"), policy, **late).state == "pending"
    assert after(reply(503, retry_after="40"), policy, **late).state == "window_exceeded"
    later = {"recorded_at": NOW - timedelta(seconds=970)}
    # The result is the same without Retry-After.
    assert after(reply(503, retry_after="500"), policy, **later).state == "exhausted"
    assert after(reply(503, retry_after="29"), policy, **later).state == "exhausted"
    at_the_end = after(reply(503, retry_after="100"), policy, step=12, **late)
    assert at_the_end.state == "window_exceeded"  # A free deferral is left, but no scheduled retry.
    assert after(reply(503, retry_after="100"), policy, step=12, deferrals=1).state == "exhausted"


def test_a_time_to_live_counts_from_the_start() -> None:
    policy = replace(STANDARD, time_to_live=100.0)
    assert after(reply(500), policy, recorded_at=NOW - timedelta(seconds=69)).state == "pending"
    assert after(reply(500), policy, recorded_at=NOW - timedelta(seconds=90)).state == "expired"


def test_expiry_takes_precedence_over_retry_window() -> None:
    policy = replace(STANDARD, window=10.0)
    started = NOW - timedelta(seconds=9)
    assert (
        after(reply(500), policy, recorded_at=started, expires_at=NOW + timedelta(seconds=20)).state
        == "expired"
    )
    assert after(reply(503, retry_after="90"), policy, replay_until=NOW).state == "expired"


START = 1_800_000_000.0


@pytest.mark.parametrize(
    ("limits", "times", "expected"),
    [
        ({}, {}, None),
        ({}, {"now": START + 10**9}, None),
        ({}, {"expires": START + 10, "now": START + 9.999}, None),
        ({}, {"expires": START + 10, "now": START + 10}, "expired"),
        ({}, {"replay_until": START + 10, "now": START + 9.999}, None),
        ({}, {"replay_until": START + 10, "now": START + 10}, "expired"),
        ({"time_to_live": 10.0}, {"now": START + 9.999}, None),
        ({"time_to_live": 10.0}, {"now": START + 10}, "expired"),
        ({"window": 10.0}, {"now": START + 9.999}, None),
        ({"window": 10.0}, {"now": START + 10}, "window_exceeded"),
        ({"window": 5.0, "time_to_live": 10.0}, {"now": START + 10}, "expired"),
        ({"window": 10.0}, {"now": START + 10, "expires": START + 1}, "expired"),
        ({"window": 10.0}, {"now": START - 5}, None),
    ],
)
def test_deadline_check_before_attempt(
    limits: dict[str, float], times: dict[str, float], expected: str | None
) -> None:
    given_: dict[str, Any] = {"started": START, "expires": None, "replay_until": START + 10**10, "now": START}
    assert check_deadlines(replace(STANDARD, **limits), **(given_ | times)) == expected  # type: ignore[arg-type]


@given(
    st.none() | st.floats(1, 10**6),
    st.none() | st.floats(1, 10**6),
    st.none() | st.integers(1, 10**6),
    st.integers(0, 10**6),
)
def test_scheduled_retry_passes_deadline_check(
    window: float | None, lifetime: float | None, expires: int | None, retry_after: int
) -> None:
    """The deadline check before an attempt accepts every due time that `decide()` schedules."""
    policy = replace(STANDARD, window=window, time_to_live=lifetime)
    expires_at = None if expires is None else NOW + timedelta(seconds=expires)
    outcome = after(reply(503, retry_after=str(retry_after)), policy, expires_at=expires_at)
    if outcome.due_at is not None:
        end = check_deadlines(
            policy,
            started=NOW.timestamp(),
            expires=None if expires_at is None else expires_at.timestamp(),
            replay_until=FACTS.replay_until.timestamp() if FACTS.replay_until else 0,
            now=outcome.due_at.timestamp(),
        )
        assert end is None


ABORT = reply(400, webhook_delivery="abort-message")


@pytest.mark.parametrize(
    ("trigger", "state", "result"),
    [
        ("manual", "pending", reply(500)),
        ("manual", "pending", reply(410)),
        ("manual", "exhausted", ABORT),
        ("manual", "delivered", ABORT),
        ("probe", "pending", reply(500)),
        ("probe", "", reply(410)),  # a ping
        ("probe", "", ABORT),
    ],
)
def test_failed_unscheduled_attempt_keeps_schedule(trigger: str, state: str, result: AttemptResult) -> None:
    outcome = after(result, trigger=trigger, state=state, step=5, deferrals=2)
    assert (outcome.state, outcome.due_at, outcome.step, outcome.deferrals) == (state, None, 5, 2)
    health = "none" if result is ABORT or trigger == "manual" else "failure"
    assert (outcome.attempt_status, outcome.health) == ("failed", health)


@pytest.mark.parametrize(("trigger", "result"), [("probe", reply(410)), ("probe", ABORT), ("manual", ABORT)])
def test_permanent_failure_of_unscheduled_attempt_finishes_delivery(
    trigger: str, result: AttemptResult
) -> None:
    outcome = after(result, trigger=trigger, step=5)
    assert (outcome.state, outcome.attempt_status, outcome.due_at) == ("failed_permanent", "dead", None)


@pytest.mark.parametrize(
    ("error", "state"),
    [
        ("event_unavailable", "dead_lettered"),
        ("payload_too_large", "dead_lettered"),
        ("endpoint_deleted", "dead_lettered"),
        ("secret_unavailable", "pending"),
        ("worker_lost", "pending"),
    ],
)
def test_a_probe_with_nothing_to_send_ends_its_delivery(error: str, state: str) -> None:
    outcome = after(AttemptResult(error=error), trigger="probe")
    assert (outcome.state, outcome.health) == (state, "none")
    assert after(AttemptResult(error=error), trigger="manual").state == "pending"
    assert after(AttemptResult(error=error), trigger="probe", state="exhausted").state == "exhausted"


@pytest.mark.parametrize("trigger", ["schedule", "probe"])
@pytest.mark.parametrize(
    ("ahead", "error", "state"),
    [
        (1, "event_unavailable", "dead_lettered"),
        (0, "event_unavailable", "expired"),
        (0, "payload_too_large", "dead_lettered"),
    ],
)
def test_pruned_body_expires_delivery_but_erased_body_does_not(
    ahead: int, error: str, state: str, trigger: str
) -> None:
    until = NOW + timedelta(seconds=ahead)
    assert after(AttemptResult(error=error), trigger=trigger, replay_until=until).state == state


def test_manual_attempt_follows_instructions_but_is_no_failure() -> None:
    assert after(reply(500), trigger="manual").health == "none"
    assert after(reply(410), trigger="manual").disable == "gone"
    assert after(reply(429, retry_after="60"), trigger="manual").hold_until == NOW + timedelta(seconds=60)


@pytest.mark.parametrize(
    "result", [reply(500), reply(410), reply(429, retry_after="60"), reply(500, webhook_delivery="disable")]
)
def test_failed_test_delivery_has_no_effects_or_retries(result: AttemptResult) -> None:
    outcome = after(result, trigger="test")
    assert (outcome.state, outcome.attempt_status, outcome.due_at) == ("exhausted", "failed", None)
    assert (outcome.health, outcome.hold_until, outcome.disable) == ("none", None, None)
    assert (outcome.step, outcome.deferrals) == (0, 0)


def test_successful_test_delivery_has_no_effects() -> None:
    assert after(reply(200, webhook_delivery="disable"), trigger="test").disable is None


HEADERS = st.lists(
    st.tuples(
        st.sampled_from(["Retry-After", "webhook-delivery", "X"]),
        st.sampled_from(["abort-message", "disable", "0", "5", "4000", "99999999999"]) | st.text(max_size=8),
    ),
    max_size=3,
).map(tuple)
REPLIES = st.builds(
    lambda status, headers: AttemptResult(
        error=get_status_error(status), http_status=status, headers=headers
    ),
    st.integers(-1, 1100) | st.sampled_from([200, 410, 429, 503]),
    HEADERS,
)
RESULTS = REPLIES | st.builds(AttemptResult, error=st.sampled_from(sorted(ERRORS)), headers=HEADERS)
LIMITS = st.none() | st.integers(-100, 10**7).map(lambda ahead: NOW + timedelta(seconds=ahead))
ANY_FACTS = st.builds(
    DeliveryContext,
    trigger=st.sampled_from(get_args(Trigger)),
    step=st.integers(0, 15),
    deferrals=st.integers(0, 4),
    recorded_at=st.just(NOW - timedelta(hours=1)),
    expires_at=LIMITS,
    replay_until=LIMITS,
    state=st.sampled_from(State),
)
POLICIES = st.builds(
    lambda policy, deferrals, window: replace(
        policy, free_deferrals=deferrals, window=window, max_wait=86_400.0, waits=policy.waits[:12]
    ),
    st.sampled_from(list(PRESETS.values())),
    st.integers(0, 3),
    st.none() | st.floats(0, 10**6),
)
JITTERS = st.floats(0, 1, exclude_max=True)


@given(POLICIES, ANY_FACTS, RESULTS, JITTERS)
def test_every_result_has_consistent_outcome(
    policy: Policy, facts: DeliveryContext, result: AttemptResult, jitter: float
) -> None:
    outcome = decide(policy, facts, result, now=NOW, jitter=jitter)
    assert outcome.attempt_status in get_args(AttemptStatus)
    assert outcome.error == "" if result.ok else outcome.error in ERRORS
    assert outcome.step - facts.step in {0, 1}
    assert outcome.deferrals - facts.deferrals in {0, 1}
    assert outcome.hold_until is None or NOW < outcome.hold_until <= NOW + timedelta(days=1)
    assert (outcome.attempt_status == "succeeded") == result.ok == (outcome.error == "")
    assert result.error not in INTERNAL_ERRORS or outcome.health == "none"
    if facts.trigger != "test":
        assert outcome.state in ALLOWED_TRANSITIONS[facts.state if facts.trigger != "schedule" else "pending"]


@given(POLICIES, ANY_FACTS, RESULTS, JITTERS)
def test_scheduled_attempt_finishes_or_retries_before_deadline(
    policy: Policy, facts: DeliveryContext, result: AttemptResult, jitter: float
) -> None:
    facts = replace(facts, trigger="schedule", state="pending")
    outcome = decide(policy, facts, result, now=NOW, jitter=jitter)
    assert (
        (outcome.due_at is not None) == (outcome.state == "pending") == (outcome.attempt_status == "failed")
    )
    assert (outcome.attempt_status == "dead") == (outcome.state in UNDELIVERED_STATES)
    if outcome.due_at is not None:
        assert NOW < outcome.due_at <= NOW + timedelta(days=1)
        assert all(outcome.due_at < limit for limit in (facts.expires_at, facts.replay_until) if limit)
        uses_schedule = result.error != "internal_error"
        assert outcome.step + outcome.deferrals == facts.step + facts.deferrals + uses_schedule
    else:
        assert outcome.state in FINAL_STATES


@given(st.integers(0, 11), JITTERS, st.integers(0, 10**6), st.integers(0, 10**6))
def test_longer_retry_after_never_shortens_the_delay(step: int, jitter: float, one: int, other: int) -> None:
    low, high = sorted((one, other))
    plain = seconds(after(reply(503), step=step, jitter=jitter))
    sooner, later = (
        seconds(after(reply(503, retry_after=str(retry_after)), step=step, jitter=jitter))
        for retry_after in (low, high)
    )
    assert plain is not None
    assert sooner is not None
    assert later is not None
    assert plain <= sooner <= later <= 86_400
