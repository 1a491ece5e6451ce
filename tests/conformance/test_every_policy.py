"""Behavior that all policies share: request limits, Retry-After, control headers and expiry."""

import json
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.consumer import Consumer
from tests.conformance.driving import now
from tests.conformance.failures import SECONDS_TO_TIME_OUT
from tests.conformance.simulation import (
    EVERY_POLICY,
    OK,
    SERVER_ERROR,
    Simulation,
    attempts_of,
    busy,
    get_audit_reasons,
    get_failure_log_lines,
    get_operational_events,
    get_retry_delays,
    states,
)
from tests.support.actions.builders import OPERATOR
from tests.support.net.servers import Server, answers, black_holes, drips, hangs, pours, reply
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.lifecycle import pause, resume
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.destinations import https
from webhooks_app.models import EndpointState

pytestmark = [EVERY_POLICY, pytest.mark.once]

VECTORS = Path(__file__).parents[1] / "vectors" / "signature_vectors.json"
KNOWN = [each for each in json.loads(VECTORS.read_text("utf-8"))["vectors"] if each["kind"] == "retry-after"]
ODD = [("-1", None), ("1000000000", 10**9), ("soon", None), ("", None), ("120, 240", None), ("+5", None)]
RETRY_AFTER_CASES = [(each["value"], each["expect_seconds"]) for each in KNOWN] + ODD
TIMESTAMP = datetime.fromtimestamp(KNOWN[0]["now"], UTC)
FIRST_WAIT = {"standard": 30, "strict": 5, "exponential": 30, "quick": 1}
DAY = 86_400
MAX_ATTEMPTS = {"standard": DAY, "strict": 1.2 * DAY, "exponential": 3 * DAY, "quick": DAY}
LIMITS = {
    "standard": (5, 15, 4096),
    "strict": (5, 20, 8192),
    "exponential": (5, 20, 8192),
    "quick": (5, 10, 4096),
}


def plain(simulation: Simulation, policy: str, **overrides: Any) -> None:
    """Subscribe an endpoint without jitter, order and breaker."""
    given = {"jitter_kind": "none", "breaker": False, "auto_disable": False, **overrides}
    simulation.subscribe(policy, given, ordering="none", max_in_flight=100)


def test_retry_after_vectors_are_complete(policy: str):
    """The vectors cover all known Retry-After formats and use the same reference time."""
    assert len(KNOWN) == 15
    assert {each["now"] for each in KNOWN} == {TIMESTAMP.timestamp()}


@pytest.mark.slow
def test_retry_after_formats(simulation: Simulation, policy: str):
    """Retry-After: digits and HTTP's three dates count, up to the policy's bound; all else is ignored."""
    plain(simulation, policy)
    for value, seconds in RETRY_AFTER_CASES:
        EndpointState.objects.update(hold_until=None)
        simulation.clock.ahead += TIMESTAMP - now()
        simulation.consumer.answer(busy(429, value))
        (delivery,) = simulation.emit()
        expected = max(FIRST_WAIT[policy], min(seconds or 0, MAX_ATTEMPTS[policy]))
        if policy == "exponential" and expected >= MAX_ATTEMPTS[policy]:
            expected -= 60  # The last attempt is a minute before the deadline.
        (wait,) = get_retry_delays(attempts_of(delivery))
        assert wait == pytest.approx(expected, abs=1.5), value
    assert simulation.requests == len(RETRY_AFTER_CASES)


def test_conflicting_retry_after_headers_are_ignored(simulation: Simulation, policy: str):
    """Conflicting Retry-After headers are ignored. Identical ones count as one."""
    plain(simulation, policy)
    for values, expected in ((("60", "90"), FIRST_WAIT[policy]), (("60", "60"), 60)):
        EndpointState.objects.update(hold_until=None)
        simulation.consumer.answer(reply("503 Busy", b"", *(f"Retry-After: {value}" for value in values)))
        assert get_retry_delays(attempts_of(simulation.emit()[0])) == [expected]


def test_retry_after_holds_other_deliveries(simulation: Simulation, policy: str):
    """After a 429 or 503, the endpoint's other deliveries also wait, without using an attempt.

    The hold is capped at the longest retry delay, so one response cannot block the endpoint for days.
    """
    plain(simulation, policy)
    simulation.consumer.answer(busy(503, "80000"))
    (requested,) = simulation.emit()
    held = simulation.emit(3)
    silence = min(80_000, PRESETS[policy].longest_wait)
    simulation.wait(seconds=silence - 2)
    assert (simulation.requests, [each.attempts for each in held]) == (1, [0, 0, 0])
    simulation.wait(seconds=3)
    assert states(held) == ["delivered"] * 3
    assert states([requested]) == ["pending" if silence < 80_000 else "delivered"]


def test_resume_clears_retry_after_hold(simulation: Simulation, policy: str):
    """Resuming releases the other deliveries. The delivery that received Retry-After still waits."""
    plain(simulation, policy)
    simulation.consumer.answer(busy(503, "600"))
    (requested,) = simulation.emit()
    held = simulation.emit(3)
    simulation.act(lambda: resume(OPERATOR, simulation.endpoint))
    assert (states(held), states([requested])) == (["delivered"] * 3, ["pending"])
    assert get_audit_reasons("webhook.resumed")
    assert get_retry_delays(attempts_of(requested)) == [600]


@pytest.mark.parametrize("status", [100, 199, 999])
def test_interim_or_invalid_status_is_retried(simulation: Simulation, policy: str, status: int):
    """A 1xx or invalid status is retried under every policy."""
    plain(simulation, policy)
    simulation.consumer.answer(reply(f"{status} Odd", b""), close=True)
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.step) == ("pending", 1)
    assert delivery.last_error in {"invalid_response", "reset"}


def test_no_redirect_is_followed(simulation: Simulation, product, certificate, policy: str):
    """A redirect is a failure regardless of its target."""
    canary = Server(answers(OK), context=certificate)
    try:
        product(EXTRA_PORTS=[simulation.consumer.server.port, canary.port])
        plain(simulation, policy)
        where = simulation.consumer.url.replace(str(simulation.consumer.server.port), str(canary.port))
        simulation.consumer.answer(reply("307 Temporary", b"", f"Location: {where}"))
        (delivery,) = simulation.emit()
        assert (delivery.last_error, simulation.requests, canary.connections) == ("redirect", 1, 0)
    finally:
        canary.close()


def test_a_broken_body_after_a_2xx_changes_nothing(simulation: Simulation, policy: str):
    """A 2xx status within the timeout is a success, even if reading the body fails."""
    plain(simulation, policy)
    simulation.consumer.answer(b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\nshort", close=True)
    assert simulation.emit()[0].state == "delivered"


def test_the_limits_of_a_request(simulation: Simulation, policy: str, monkeypatch: pytest.MonkeyPatch):
    """Each policy sets the connect timeout, the total timeout and the response size limit."""
    plain(simulation, policy)
    simulation.consumer.answer(OK)
    seen = []
    transport = https.transport()
    post = transport.post
    monkeypatch.setattr(transport, "post", lambda request: seen.append(request) or post(request))
    simulation.emit()
    (request,) = seen
    assert (request.connect_timeout, request.total_timeout, request.reply_bytes) == LIMITS[policy]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("behaviour", "expected"),
    [
        (hangs, ("timeout", "pending")),
        (drips(b"HTTP/1.1 200 OK and on"), ("timeout", "pending")),
        (drips(b"X-Slow: yes\r\n", first=b"HTTP/1.1 200 OK\r\n"), ("", "delivered")),
    ],
    ids=["silence", "status", "headers"],
)
def test_total_timeout_is_enforced(simulation: Simulation, policy: str, behaviour, expected):
    """Neither a stalled nor a slowly streamed response extends the total timeout."""
    plain(simulation, policy, total_timeout=SECONDS_TO_TIME_OUT, connect_timeout=SECONDS_TO_TIME_OUT)
    simulation.consumer.server.behaviour = behaviour
    started = time.monotonic()
    (delivery,) = simulation.emit()
    assert time.monotonic() - started < SECONDS_TO_TIME_OUT + 5
    assert (delivery.last_error, delivery.state) == expected


def test_connect_timeout_is_enforced(simulation: Simulation, product, policy: str):
    """The connect timeout applies well before the total timeout."""
    plain(simulation, policy, total_timeout=30, connect_timeout=0.3)
    with black_holes(["127.0.0.9"]) as port:
        product(STATIC_HOSTS={"*.customer.com": ["127.0.0.9"]}, EXTRA_PORTS=[port])
        url = simulation.consumer.url.replace(str(simulation.consumer.server.port), str(port))
        type(simulation.endpoint).objects.update(url=url)
        started = time.monotonic()
        (delivery,) = simulation.emit()
        assert time.monotonic() - started < 15
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, delivery.state) == ("connect", "pending")
    assert attempt.detail.endswith("timeout")


def test_endless_response_is_truncated(simulation: Simulation, consumer: Consumer, policy: str):
    """Only the configured number of response bytes is read and stored."""
    plain(simulation, policy)
    consumer.server.behaviour = pours(b"HTTP/1.1 503 Busy\r\nContent-Length: 99999999\r\n\r\n", b"x" * 65_536)
    (delivery,) = simulation.emit()
    (attempt,) = attempts_of(delivery)
    assert (delivery.state, len(bytes(attempt.reply_body))) == ("pending", LIMITS[policy][2])
    assert consumer.server.sent < 20_000_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "requested", "state", "reason"),
    [
        ("500 Oops", "abort-message", "failed_permanent", None),
        ("500 Oops", "Disable", "pending", "consumer"),
        ("200 OK", "disable", "delivered", "consumer"),
        ("200 OK", "abort-message", "delivered", None),
        ("500 Oops", "stop", "pending", None),
    ],
)
def test_control_header(
    simulation: Simulation, policy: str, response: str, requested: str, state: str, reason: str | None
):
    """`abort-message` stops retries and `disable` disables the endpoint, except under `quick`."""
    plain(simulation, policy)
    simulation.consumer.answer(reply(response, b"", f"webhook-delivery: {requested}"))
    (delivery,) = simulation.emit()
    if policy == "quick":
        state, reason = ("pending" if state == "failed_permanent" else state), None
    assert (delivery.state, simulation.state.disabled_reason) == (state, reason)


def test_expired_event_is_not_sent(simulation: Simulation, policy: str, caplog: pytest.LogCaptureFixture):
    """An expired event is not sent, regardless of why it was held. The expiry is logged once."""
    plain(simulation, policy)
    simulation.act(lambda: pause(OPERATOR, simulation.endpoint))
    (late,) = simulation.emit(expires_at=now() + timedelta(seconds=50))
    simulation.clock.advance(seconds=51)
    simulation.act(lambda: resume(OPERATOR, simulation.endpoint))
    late.refresh_from_db()
    assert (late.state, late.last_error, simulation.requests) == ("expired", "", 0)
    (line,) = get_failure_log_lines(caplog.records)
    assert "ended as expired after 0 attempts" in line


def test_delivery_finishes_if_retry_would_miss_expiry(simulation: Simulation, policy: str):
    """The delivery finishes immediately if no further attempt fits before the event expires."""
    plain(simulation, policy)
    simulation.consumer.answer(SERVER_ERROR, SERVER_ERROR)
    (too_late,) = simulation.emit(expires_at=now() + timedelta(seconds=0.9))
    (in_time,) = simulation.emit(expires_at=now() + timedelta(seconds=40))
    assert (too_late.state, too_late.last_error, too_late.attempts) == ("expired", "status_5xx", 1)
    assert in_time.state == "pending"


def test_time_to_live_override(simulation: Simulation, policy: str):
    """The time to live starts when each event is recorded."""
    plain(simulation, policy, time_to_live=100)
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    simulation.run_schedule(delivery)
    assert delivery.state == ("exhausted" if policy == "quick" else "expired")
    assert (attempts_of(delivery)[-1].created_at - delivery.created_at).total_seconds() < 100


def test_breaker_override(simulation: Simulation, policy: str):
    """Any policy can have a circuit breaker. Held deliveries are sent when the receiver recovers."""
    own = {"failures": 5, "open_seconds": 10, "probe_seconds": 10, "probes": 1, "probes_to_half_open": 0}
    plain(simulation, policy, breaker=own, waits=[3600])
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(5)
    assert simulation.breaker == "open"
    simulation.consumer.always = OK
    held = simulation.emit(6)
    simulation.wait(seconds=8)
    assert simulation.requests == 5
    simulation.wait(seconds=3)
    assert (simulation.breaker, states(held)) == ("closed", ["delivered"] * 6)


@pytest.mark.slow
def test_auto_disable_override(simulation: Simulation, policy: str):
    """Any policy can have an automatic disabling rule with warning thresholds."""
    rule = {"failures": 4, "span": 100, "start_within": None, "start_span": 0, "warnings": [0.5]}
    plain(simulation, policy, waits=[], auto_disable=rule)
    simulation.consumer.always = SERVER_ERROR
    seen = []
    for seconds in (0, 49, 2, 48, 2):
        simulation.clock.advance(seconds=seconds)
        simulation.emit()
        simulation.wait(seconds=0)
        seen.append((len(get_operational_events("webhook.warning")), simulation.state.enabled))
    assert seen == [(0, True), (0, True), (1, True), (1, True), (1, False)]
    assert simulation.state.disabled_reason == "failing"


@pytest.mark.parametrize("status", ["200 OK", "500 Oops", "410 Gone"])
def test_test_delivery_has_no_side_effects(simulation: Simulation, policy: str, status: str):
    """A test delivery is attempted once and does not change the state, counters or schedule."""
    simulation.subscribe(policy)
    before = EndpointState.objects.values().get()
    simulation.consumer.answer(reply(status, b"", "Retry-After: 60", "webhook-delivery: disable"))
    attempt = simulation.act(lambda: send_test(OPERATOR, simulation.endpoint))
    assert (attempt.number, attempt.trigger, attempt.delivery_id) == (1, "test", None)
    simulation.wait(hours=1)
    assert {**EndpointState.objects.values().get(), "tested_at": None, "test_failed_at": None} == before
    assert simulation.requests == 1
