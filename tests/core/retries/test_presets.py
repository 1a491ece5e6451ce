"""The retry schedules, retryable results and deadlines of the preset policies."""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from webhooks_app.core.retries.decide import DeliveryContext, Outcome, decide
from webhooks_app.core.retries.policies import (
    EXPONENTIAL,
    PRESETS,
    QUICK,
    STANDARD,
    STRICT,
    AutoDisable,
    Breaker,
    Policy,
)
from webhooks_app.core.retries.retry import (
    Verdict,
    classify_result,
    compute_jitter,
    get_status_error,
    parse_control_header,
)
from webhooks_app.core.states import AttemptResult

NOW = datetime(2026, 10, 22, 10, tzinfo=UTC)
MINUTE, HOUR, DAY = 60, 3600, 86_400
SERVER_ERRORS = set(range(500, 600))
NETWORK = ("timeout", "dns", "tls", "connect", "reset", "invalid_response")


def reply(status: int, **headers: str) -> AttemptResult:
    named = tuple((name.replace("_", "-"), value) for name, value in headers.items())
    return AttemptResult(error=get_status_error(status), http_status=status, headers=named)


Jitter = Callable[[int], float]


def nominal(step: int) -> float:
    return 0.5


def play(policy: Policy, result: AttemptResult, jitter: Jitter = nominal) -> tuple[list[float], Outcome]:
    """Return the offset of each attempt and the last outcome, if every attempt immediately gets `result`."""
    now, offsets = NOW, [0.0]
    facts = DeliveryContext(
        trigger="schedule",
        step=0,
        deferrals=0,
        recorded_at=NOW,
        expires_at=None,
        replay_until=NOW + timedelta(days=30),
    )
    while True:
        outcome = decide(policy, facts, result, now=now, jitter=jitter(facts.step))
        if outcome.due_at is None:
            return offsets, outcome
        now = outcome.due_at
        offsets.append((now - NOW).total_seconds())
        facts = replace(facts, step=outcome.step, deferrals=outcome.deferrals)


def with_verdict(wanted: Verdict, policy: Policy) -> set[int]:
    return {status for status in range(200, 600) if classify_result(reply(status), policy) is wanted}


def test_preset_names() -> None:
    assert {name: policy.name for name, policy in PRESETS.items()} == {
        name: name for name in ("standard", "strict", "exponential", "quick")
    }
    assert (PRESETS["standard"], PRESETS["strict"]) == (STANDARD, STRICT)
    assert (PRESETS["exponential"], PRESETS["quick"]) == (EXPONENTIAL, QUICK)


@pytest.mark.parametrize(
    ("policy", "connect", "total", "reply_bytes"),
    [(STANDARD, 5, 15, 4096), (STRICT, 5, 20, 8192), (EXPONENTIAL, 5, 20, 8192), (QUICK, 5, 10, 4096)],
)
def test_limits_of_a_request(policy: Policy, connect: float, total: float, reply_bytes: int) -> None:
    assert (policy.connect_timeout, policy.total_timeout) == (connect, total)
    assert policy.reply_bytes == reply_bytes


@pytest.mark.parametrize(
    ("policy", "retried"),
    [
        (STANDARD, set(range(300, 600)) - {410}),
        (STRICT, {401, 407, 409, 429} | SERVER_ERRORS),
        (EXPONENTIAL, {408, 429} | SERVER_ERRORS | set(range(300, 400))),
        (QUICK, {408, 429} | SERVER_ERRORS),
    ],
)
def test_retried_statuses(policy: Policy, retried: set[int]) -> None:
    verdicts = {status: classify_result(reply(status), policy) for status in range(200, 600)}
    assert {status for status, judged in verdicts.items() if judged is Verdict.RETRY} == retried
    assert {status for status, judged in verdicts.items() if judged is Verdict.SUCCESS} == set(
        range(200, 300)
    )


@pytest.mark.parametrize("policy", PRESETS.values(), ids=PRESETS)
def test_network_errors_are_retried_by_every_preset(policy: Policy) -> None:
    assert {classify_result(AttemptResult(error=error), policy) for error in NETWORK} == {Verdict.RETRY}


@pytest.mark.parametrize("error", ["ssrf_blocked", "invalid_url"])
def test_only_standard_retries_blocked_addresses(error: str) -> None:
    again = [
        name
        for name, policy in PRESETS.items()
        if classify_result(AttemptResult(error=error), policy) is Verdict.RETRY
    ]
    assert again == ["standard"]


def test_a_gone_endpoint_is_disabled_by_standard_and_strict() -> None:
    disabling = [name for name, policy in PRESETS.items() if play(policy, reply(410))[1].disable]
    assert disabling == ["standard", "strict"]
    states = {play(policy, reply(410))[1].state for policy in PRESETS.values()}
    assert states == {"failed_permanent"}


def test_only_quick_ignores_control_header() -> None:
    abort_response = reply(503, webhook_delivery="abort-message")
    assert [name for name, policy in PRESETS.items() if parse_control_header(abort_response, policy)] == [
        "standard",
        "strict",
        "exponential",
    ]


def test_health_rules() -> None:
    assert {name: policy.auto_disable for name, policy in PRESETS.items()} == {
        "standard": AutoDisable(failures=100, span=DAY),
        "strict": AutoDisable(
            failures=2, span=5 * DAY, start_within=DAY, start_span=DAY / 2, warnings=(0.6,)
        ),
        "exponential": None,
        "quick": None,
    }
    assert {name: policy.breaker for name, policy in PRESETS.items()} == {
        "standard": None,
        "strict": Breaker(10, 30, 30, 3, 0, 1),
        "exponential": Breaker(30, 60, 60, 1, 2, 1),
        "quick": None,
    }
    assert [name for name, policy in PRESETS.items() if policy.notify_tenant] == ["strict"]
    assert [name for name, policy in PRESETS.items() if policy.warns_redirect] == ["strict"]


def test_replays() -> None:
    assert [name for name, policy in PRESETS.items() if policy.replay_id == "new"] == ["exponential"]
    assert [name for name, policy in PRESETS.items() if not policy.replay_while_open] == ["exponential"]


def test_defaults_of_new_endpoints() -> None:
    assert [
        (name, policy.default_signing, policy.default_format, policy.default_ordering)
        for name, policy in PRESETS.items()
    ] == [
        ("standard", ("v1",), "envelope", "none"),
        ("strict", ("v1a",), "cloudevents", "none"),
        ("exponential", ("v1",), "envelope", "none"),
        ("quick", ("sha256",), "cloudevents", "fifo"),
    ]
    assert [policy.default_max_in_flight for policy in PRESETS.values()] == [100, 100, 100, 1]


def test_strict_makes_ten_attempts_over_three_days() -> None:
    offsets, outcome = play(STRICT, reply(500))
    waits = [5, 5 * MINUTE, 30 * MINUTE, *(hours * HOUR for hours in (2, 5, 10, 14, 20, 24))]
    assert offsets == [sum(waits[:count]) for count in range(10)]
    assert offsets[-1] == 75 * HOUR + 35 * MINUTE + 5
    assert (outcome.state, outcome.step) == ("exhausted", 9)


@given(st.lists(st.floats(0, 1, exclude_max=True), min_size=9, max_size=9))
def test_strict_schedule_fits_window_with_any_jitter(jitters: list[float]) -> None:
    offsets, outcome = play(STRICT, reply(500), lambda step: jitters[min(step, 8)])
    assert (len(offsets), outcome.state) == (10, "exhausted")
    assert all(
        0.8 * wait - 0.5 <= later - sooner <= 1.2 * wait + 0.5
        for wait, sooner, later in zip(STRICT.waits, offsets, offsets[1:], strict=False)
    )


def test_the_longest_wait_of_strict_keeps_all_of_its_jitter() -> None:
    longest = play(STRICT, reply(500), lambda _: 1 - 1e-9)[0]
    assert longest[-1] - longest[-2] == 1.2 * DAY
    assert longest[-1] < STRICT.window == 96 * HOUR


@pytest.mark.parametrize("value", ["60", "999999999"])
def test_strict_defers_three_times_for_free(value: str) -> None:
    facts = DeliveryContext(
        trigger="schedule",
        step=8,
        deferrals=0,
        recorded_at=NOW,
        expires_at=None,
        replay_until=None,
    )
    for status in (429, 503):
        outcome = decide(STRICT, facts, reply(status, retry_after=value), now=NOW, jitter=0.5)
        assert (outcome.step, outcome.deferrals) == (8, 1)
        used = decide(
            STRICT, replace(facts, deferrals=3), reply(status, retry_after=value), now=NOW, jitter=0.5
        )
        assert (used.step, used.deferrals) == (9, 3)
    assert decide(STRICT, facts, reply(500, retry_after=value), now=NOW, jitter=0.5).step == 9


def test_exponential_makes_fifteen_attempts_in_three_days() -> None:
    offsets, outcome = play(EXPONENTIAL, reply(500))
    assert offsets == [*(30 * (2**count - 1) for count in range(14)), 3 * DAY - 60]
    assert round(offsets[-2] / HOUR, 1) == 68.3
    assert (outcome.state, outcome.error) == ("exhausted", "status_5xx")


@given(st.lists(st.floats(0, 1, exclude_max=True), min_size=15, max_size=15))
def test_retry_window_ends_exponential_policy_regardless_of_jitter(jitters: list[float]) -> None:
    seen: list[int] = []

    def jitter(step: int) -> float:
        seen.append(step)
        return jitters[step]  # This raises if the schedule runs past its last attempt.

    offsets, outcome = play(EXPONENTIAL, reply(500), jitter)
    assert outcome.state == "exhausted"
    assert max(seen) <= 14
    assert 3 * DAY - 60 <= offsets[-1] < 3 * DAY
    assert 13 <= len(offsets) <= 15


def test_exponential_reaches_deadline_with_minimum_jitter() -> None:
    offsets, outcome = play(EXPONENTIAL, reply(500), lambda _: 0.0)
    assert len(offsets) == 15
    assert offsets[-1] == 3 * DAY - 60
    assert outcome.step == len(EXPONENTIAL.waits)


def test_exponential_retry_after_can_use_remaining_window() -> None:
    within = play(EXPONENTIAL, reply(429, retry_after=str(3 * DAY - 1)))
    assert (within[0], within[1].state) == ([0, 3 * DAY - 1], "exhausted")
    beyond = play(EXPONENTIAL, reply(429, retry_after=str(3 * DAY)))
    assert (beyond[0], beyond[1].state) == ([0, 3 * DAY - 60], "exhausted")


def test_quick_makes_five_attempts_in_fifteen_seconds() -> None:
    for jitter in (lambda _: 0.0, lambda _: 0.99):
        offsets, outcome = play(QUICK, reply(503), jitter)
        assert offsets == [0, 1, 3, 7, 15]
        assert outcome.state == "exhausted"


def test_retry_after_extends_quick_delay() -> None:
    assert play(QUICK, reply(503, retry_after="5"))[0] == [0, 5, 10, 15, 23]


def test_strict_jitter_is_per_delivery() -> None:
    def offsets(delivery: str, chance: float) -> list[float]:
        return play(
            STRICT,
            reply(500),
            lambda step: compute_jitter(STRICT, delivery=delivery, step=step, chance=chance),
        )[0]

    assert offsets("dlv_1", 0.1) == offsets("dlv_1", 0.9) != offsets("dlv_2", 0.1)
