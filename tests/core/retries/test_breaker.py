"""Circuit breaker transitions and admission, for timed and probe-driven breakers."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from webhooks_app.core.retries.breaker import (
    CLOSED,
    HALF_OPEN,
    OPEN,
    BreakerSnapshot,
    apply_attempt,
    begin_probe,
    get_allowed_requests,
    get_probe_retry_time,
)
from webhooks_app.core.retries.health import FailureStreak
from webhooks_app.core.retries.policies import EXPONENTIAL, STRICT, Breaker

NOW = datetime(2026, 10, 22, 10, tzinfo=UTC)
assert STRICT.breaker is not None
assert EXPONENTIAL.breaker is not None
BY_TIME: Breaker = STRICT.breaker
BY_PROBES: Breaker = EXPONENTIAL.breaker
KINDS = pytest.mark.parametrize("breaker", [BY_TIME, BY_PROBES], ids=["by-time", "by-probes"])


def seconds(amount: float) -> datetime:
    return NOW + timedelta(seconds=amount)


def apply_result(breaker: Breaker | None, facts: BreakerSnapshot, **outcome: Any) -> BreakerSnapshot:
    given_ = {"health": "failure", "probe": True, "consecutive": 1, "error": "timeout", "at": NOW} | outcome
    return apply_attempt(breaker, facts, **given_)


def opened(probe_at: float = 30, **values: Any) -> BreakerSnapshot:
    return BreakerSnapshot(OPEN, NOW, "status_5xx", probe_at=seconds(probe_at), **values)


@KINDS
def test_closed_breaker_admits_all_requests(breaker: Breaker) -> None:
    assert get_allowed_requests(breaker, BreakerSnapshot(), NOW, probing=False) == "all"
    assert get_allowed_requests(breaker, BreakerSnapshot(), NOW, probing=True) == "all"


@KINDS
def test_consecutive_failures_open_breaker(breaker: Breaker) -> None:
    almost = apply_result(breaker, BreakerSnapshot(), consecutive=breaker.failures - 1, probe=False)
    assert almost == BreakerSnapshot()
    assert apply_result(
        breaker, BreakerSnapshot(), consecutive=breaker.failures, probe=False
    ) == BreakerSnapshot(OPEN, NOW, "timeout", 0, seconds(breaker.open_seconds))
    assert apply_result(breaker, BreakerSnapshot(), consecutive=breaker.failures + 5).state == OPEN


@KINDS
def test_success_keeps_breaker_closed(breaker: Breaker) -> None:
    assert apply_result(breaker, BreakerSnapshot(), health="success", consecutive=10**6) == BreakerSnapshot()


def test_presets_open_after_ten_and_after_thirty() -> None:
    assert (BY_TIME.failures, BY_PROBES.failures) == (10, 30)


@pytest.mark.parametrize(
    ("after_seconds", "probing", "expected"),
    [(29.999, False, "none"), (30, False, "probe"), (1000, False, "probe"), (30, True, "none")],
)
@KINDS
def test_open_breaker_admits_due_probe(
    breaker: Breaker, after_seconds: float, probing: bool, expected: str
) -> None:
    assert get_allowed_requests(breaker, opened(), seconds(after_seconds), probing=probing) == expected


@KINDS
def test_open_breaker_without_probe_time_probes_immediately(breaker: Breaker) -> None:
    assert get_allowed_requests(breaker, replace(opened(), probe_at=None), NOW, probing=False) == "probe"


@KINDS
@pytest.mark.parametrize("health", ["success", "failure"])
def test_requests_sent_before_opening_are_ignored(breaker: Breaker, health: str) -> None:
    facts = opened(successes=1)
    assert apply_result(breaker, facts, health=health, probe=False, consecutive=99) is facts


@KINDS
@pytest.mark.parametrize("facts", [BreakerSnapshot(), opened(), BreakerSnapshot(HALF_OPEN, NOW)])
def test_internal_errors_do_not_change_state(breaker: Breaker, facts: BreakerSnapshot) -> None:
    assert apply_result(breaker, facts, health="none", consecutive=99) is facts


def test_two_good_probes_a_minute_apart_make_it_half_open_and_one_success_closes_it() -> None:
    facts = begin_probe(BY_PROBES, opened(60), seconds(60))
    assert facts == opened(120)
    facts = apply_result(BY_PROBES, facts, health="success", at=seconds(61))
    assert facts == opened(121, successes=1)
    assert get_allowed_requests(BY_PROBES, facts, seconds(120.9), probing=False) == "none"
    facts = begin_probe(BY_PROBES, facts, seconds(121))
    facts = apply_result(BY_PROBES, facts, health="success", at=seconds(122))
    assert facts == BreakerSnapshot(HALF_OPEN, seconds(122), "status_5xx")
    assert get_allowed_requests(BY_PROBES, facts, seconds(122), probing=True) == "all"
    facts = apply_result(BY_PROBES, facts, health="success", probe=False, at=seconds(123))
    assert facts == BreakerSnapshot(CLOSED, seconds(123))


def test_failed_probe_resets_success_count() -> None:
    facts = apply_result(BY_PROBES, opened(60, successes=1), at=seconds(61))
    assert facts == opened(121, successes=0)
    assert facts.error == "status_5xx"  # This is the error that opened the breaker, not the probe's error.


def test_failed_delivery_reopens_half_open_breaker() -> None:
    facts = BreakerSnapshot(HALF_OPEN, NOW, "status_5xx")
    again = apply_result(BY_PROBES, facts, probe=False, error="dns", at=seconds(5))
    assert again == BreakerSnapshot(OPEN, seconds(5), "dns", 0, seconds(65))


def test_timed_breaker_half_opens_and_probe_sets_next_state() -> None:
    facts = begin_probe(BY_TIME, opened(), seconds(30))
    assert facts == BreakerSnapshot(HALF_OPEN, NOW, "status_5xx", probe_at=seconds(60))
    assert get_allowed_requests(BY_TIME, facts, seconds(60), probing=True) == "none"
    # The result does not reflect the receiver's health.
    assert get_allowed_requests(BY_TIME, facts, seconds(59), probing=False) == "none"
    assert (
        get_allowed_requests(BY_TIME, facts, seconds(60), probing=False) == "probe"
    )  # The round's lease has expired.
    assert apply_result(BY_TIME, facts, health="success", at=seconds(31)) == BreakerSnapshot(
        CLOSED, seconds(31)
    )
    assert apply_result(BY_TIME, facts, at=seconds(31)) == BreakerSnapshot(
        OPEN, NOW, "timeout", 0, seconds(61)
    )
    assert apply_result(BY_TIME, facts, probe=False) is facts
    assert apply_result(BY_TIME, facts, probe=False, health="success") is facts


def test_success_closes_breaker_despite_other_failed_probes() -> None:
    failed = apply_result(BY_TIME, BreakerSnapshot(HALF_OPEN, NOW), at=NOW)
    assert apply_result(BY_TIME, failed, at=seconds(2)).probe_at == seconds(32)
    assert apply_result(BY_TIME, failed, health="success", at=seconds(1)) == BreakerSnapshot(
        CLOSED, seconds(1)
    )
    lenient = replace(BY_TIME, successes_to_close=2)
    once = apply_result(lenient, failed, health="success", at=seconds(1))
    assert once == BreakerSnapshot(HALF_OPEN, NOW, "timeout", successes=1, probe_at=seconds(1))


def test_begin_probe_keeps_other_states_unchanged() -> None:
    for facts in (BreakerSnapshot(), BreakerSnapshot(HALF_OPEN, NOW)):
        assert begin_probe(BY_PROBES, facts, NOW) is facts
    assert begin_probe(BY_TIME, BreakerSnapshot(), NOW) == BreakerSnapshot()


def test_each_round_waits_for_the_one_before() -> None:
    facts = begin_probe(BY_TIME, BreakerSnapshot(HALF_OPEN, NOW, "dns", probe_at=NOW), seconds(5))
    assert facts == BreakerSnapshot(HALF_OPEN, NOW, "dns", probe_at=seconds(35))
    lenient = replace(BY_TIME, successes_to_close=2)
    once = apply_result(lenient, facts, health="success", at=seconds(6))
    assert once == BreakerSnapshot(HALF_OPEN, NOW, "dns", successes=1, probe_at=seconds(6))
    assert get_allowed_requests(lenient, once, seconds(6), probing=False) == "probe"


@pytest.mark.parametrize(("breaker", "wait"), [(BY_TIME, 60), (BY_PROBES, 240)])
def test_delivery_is_delayed_after_failing_as_probe(breaker: Breaker, wait: float) -> None:
    """The delay lets other deliveries or pings close the breaker."""
    assert get_probe_retry_time(breaker, NOW) == seconds(wait)


def test_closing_can_require_several_successes() -> None:
    lenient = replace(BY_PROBES, successes_to_close=3)
    facts = BreakerSnapshot(HALF_OPEN, NOW, "dns")
    for row in (1, 2):
        facts = apply_result(lenient, facts, health="success")
        assert facts == BreakerSnapshot(HALF_OPEN, NOW, "dns", row)
    assert apply_result(lenient, facts, health="success").state == CLOSED


def test_policy_without_breaker_admits_everything() -> None:
    assert get_allowed_requests(None, opened(), NOW, probing=True) == "all"
    assert apply_result(None, BreakerSnapshot(), consecutive=10**6) == BreakerSnapshot()


@pytest.mark.parametrize("facts", [opened(), BreakerSnapshot(HALF_OPEN, NOW, "dns")])
def test_breaker_removed_from_policy_closes_on_next_attempt(facts: BreakerSnapshot) -> None:
    assert apply_result(None, facts, health="none") is facts
    assert apply_result(None, facts, at=seconds(9)) == BreakerSnapshot(CLOSED, seconds(9))


BREAKERS = st.builds(
    Breaker,
    failures=st.integers(1, 5),
    open_seconds=st.integers(1, 60).map(float),
    probe_seconds=st.integers(1, 60).map(float),
    probes=st.integers(1, 3),
    probes_to_half_open=st.integers(0, 3),
    successes_to_close=st.integers(1, 3),
)
STEPS = st.lists(
    st.tuples(st.integers(0, 20), st.sampled_from(["success", "failure", "none", "lost"])), max_size=60
)


@given(BREAKERS, STEPS)
@example(  # Several rounds of probes fail in a row, which few generated examples reach.
    Breaker(
        failures=1, open_seconds=1.0, probe_seconds=1.0, probes=1, probes_to_half_open=1, successes_to_close=1
    ),
    [(2, "failure")] * 4,
)
def test_admission_limits_hold_for_any_history(breaker: Breaker, steps: list[tuple[int, str]]) -> None:
    """Simulate an endpoint that always has due deliveries, one request or round of probes at a time."""
    facts, health, now = BreakerSnapshot(), FailureStreak(), NOW
    opened_at: datetime | None = None
    rounds: list[datetime] = []
    for wait, outcome in steps:
        now += timedelta(seconds=wait)
        admission = get_allowed_requests(breaker, facts, now, probing=False)
        if facts.state == OPEN and admission == "probe":
            assert opened_at is not None
            assert now >= opened_at + timedelta(seconds=min(breaker.open_seconds, breaker.probe_seconds))
            if rounds and rounds[-1] > opened_at and breaker.probes_to_half_open:
                assert now - rounds[-1] >= timedelta(seconds=breaker.probe_seconds)
            rounds.append(now)
            facts = begin_probe(breaker, facts, now)
        assert admission != "all" or facts.state == CLOSED or breaker.probes_to_half_open
        if admission == "none" or outcome == "lost":
            continue
        health = health.after_attempt(outcome, now, None)  # type: ignore[arg-type]
        before = facts
        facts = apply_result(
            breaker,
            facts,
            health=outcome,
            probe=admission == "probe",
            consecutive=health.consecutive,
            at=now,
        )
        if facts.state == OPEN and before.state != OPEN:
            opened_at = now
            assert facts.probe_at == now + timedelta(seconds=breaker.open_seconds)
        assert facts.state in {CLOSED, OPEN, HALF_OPEN}
        assert facts.state != CLOSED or health.consecutive < breaker.failures or before.state != CLOSED
        # For a timed breaker, a failed round does not count as a state change.
        same = breaker.probes_to_half_open == 0 and (before.state, facts.state) == (HALF_OPEN, OPEN)
        assert facts.at == (before.at if same or facts.state == before.state else now)


@given(BREAKERS)
def test_recovered_receiver_is_detected(breaker: Breaker) -> None:
    facts, now, requests = opened(breaker.open_seconds), NOW, 0
    while facts.state != CLOSED:
        now += timedelta(seconds=1)
        if get_allowed_requests(breaker, facts, now, probing=False) != "none":
            requests += 1
            facts = begin_probe(breaker, facts, now)
            facts = apply_result(breaker, facts, health="success", consecutive=0, at=now)
        assert now < seconds(600)
    assert requests == breaker.probes_to_half_open + breaker.successes_to_close
