"""The retry schedule, response handling and final states of the `strict` policy.

Its endpoint health rules are tested in `test_strict_health.py`.
"""

import hashlib
import json
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event

from tests.conformance.driving import now
from tests.conformance.failures import FailureTrigger
from tests.conformance.format_checks import check
from tests.conformance.simulation import (
    OK,
    SERVER_ERROR,
    STATELESS_OVERRIDES,
    STATUSES,
    Simulation,
    attempts_of,
    busy,
    get_audit_reasons,
    get_failure_log_lines,
    get_operational_events,
    get_recipient_ids,
    get_retry_delays,
    offsets,
    states,
)
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, pause, resume
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.core.retries.policies import STRICT
from webhooks_app.core.retries.retry import compute_jitter, get_retry_delay
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Delivery, Endpoint, EndpointState, Partner, Tenant

HOUR = 3600
ABORT = "webhook-delivery: abort-message"
WAITS = [5, 300, 1800, 2 * HOUR, 5 * HOUR, 10 * HOUR, 14 * HOUR, 20 * HOUR, 24 * HOUR]
OFFSETS = [sum(WAITS[:count]) for count in range(10)]
RETRIED = {401, 407, 409, 429, *range(500, 600)}


def test_retry_delays(simulation: Simulation):
    """The delays are 5 seconds, 5 and 30 minutes, and 2, 5, 10, 14, 20 and 24 hours, totaling 75:35:05."""
    simulation.subscribe("strict", {"jitter_kind": "none"})
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    attempts = simulation.run_schedule(delivery)
    assert get_retry_delays(attempts) == WAITS
    assert OFFSETS[-1] == 75 * HOUR + 35 * 60 + 5
    assert all(abs(real - due) <= 2 for real, due in zip(offsets(attempts), OFFSETS, strict=True))
    assert [each.status for each in attempts] == ["failed"] * 9 + ["dead"]
    assert (delivery.state, delivery.last_error) == ("exhausted", "status_5xx")


@pytest.mark.slow
def test_jitter_is_twenty_percent_per_delivery(simulation: Simulation):
    """Jitter is derived from the delivery ID, so the delays are reproducible."""
    simulation.subscribe("strict", STATELESS_OVERRIDES)
    simulation.consumer.always = SERVER_ERROR
    several = {}
    for _ in range(2):
        (delivery,) = simulation.emit()
        several[delivery.public_id] = get_retry_delays(simulation.run_schedule(delivery))
    for public_id, waits in several.items():
        pairs = zip(waits, WAITS, strict=True)
        assert all(0.8 * nominal <= wait <= 1.2 * nominal for wait, nominal in pairs)
        jitters = [compute_jitter(STRICT, delivery=public_id, step=step, chance=0.123) for step in range(9)]
        computed = [get_retry_delay(STRICT, step, jitter) for step, jitter in enumerate(jitters)]
        assert waits == pytest.approx(computed, abs=1e-5)
    first, second = several.values()
    assert first != second


@pytest.mark.slow
def test_delays_are_reproducible(simulation: Simulation):
    """A restarted schedule has the same delays to the microsecond."""
    # With long random delays, the two schedules would last long enough to disable the endpoint.
    simulation.subscribe("strict", STATELESS_OVERRIDES)
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    once = get_retry_delays(simulation.run_schedule(delivery))
    again = {"state": "pending", "due_at": now(), "finished_at": None, "step": 0, "started_at": now()}
    Delivery.objects.update(**again)
    assert get_retry_delays(simulation.run_schedule(delivery))[9:] == once


def test_schedule_override_is_bounded(simulation: Simulation):
    """An endpoint can override the schedule within bounds, but cannot retry indefinitely."""
    simulation.subscribe("strict", {"waits": [10, 20], "jitter": 0.0})
    simulation.consumer.always = SERVER_ERROR
    assert get_retry_delays(simulation.run_schedule(simulation.emit()[0])) == [10, 20]
    for waits in ([0.5], [1] * 30, [691_201]):
        with pytest.raises(InvalidRequest):
            simulation.subscribe("strict", {"waits": waits})


def test_outcome_by_status(simulation: Simulation):
    """A 2xx succeeds. 401, 407, 409, 429 and 5xx are retried. 3xx and other 4xx fail permanently."""
    simulation.subscribe("strict", STATELESS_OVERRIDES, max_in_flight=1000)
    found = {status: state for status, (state, _) in simulation.send_for_statuses(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(300, 500)) - RETRIED - {410}
    )


def test_410_is_final_and_disables_at_once(simulation: Simulation):
    """The endpoint's other pending deliveries also finish without being sent."""
    simulation.subscribe("strict")
    simulation.consumer.answer(SERVER_ERROR, reply("410 Gone", b""))
    waiting, gone = simulation.emit(2)
    assert states([waiting, gone]) == ["pending", "failed_permanent"]
    assert (simulation.state.enabled, simulation.state.disabled_reason) == (False, "gone")
    simulation.run_schedule(waiting)
    assert (waiting.state, waiting.last_error, simulation.requests) == (
        "dead_lettered",
        "endpoint_disabled",
        2,
    )


def test_redirect_fails_permanently_and_warns(simulation: Simulation):
    """A redirect is neither followed nor retried, and causes one endpoint warning."""
    simulation.subscribe("strict")
    simulation.consumer.always = reply("302 Found", b"", f"Location: {simulation.consumer.url}")
    (first,) = simulation.emit()
    (attempt,) = attempts_of(first)
    assert (first.state, attempt.error, attempt.status) == ("failed_permanent", "redirect", "dead")
    simulation.emit(3)
    assert simulation.requests == 4
    assert simulation.state.health_warning == "redirect"
    (event,) = get_operational_events("webhook.warning")
    assert json.loads(bytes(event.body))["data"]["reason"] == "redirect"
    assert get_audit_reasons("webhook.warned") == [("webhook.warned", "redirect")]


def test_intermittent_redirects_warn_once(simulation: Simulation):
    """A success clears the displayed warning. A new one is sent only after a day without redirects."""
    simulation.subscribe("strict")
    moved = reply("301 Moved", b"", "Location: /other")
    simulation.consumer.answer(*[moved, OK] * 4)
    for hours in (0, 1, 23):
        simulation.wait(hours=hours)
        for expected in ("redirect", ""):
            simulation.emit()
            assert simulation.state.health_warning == expected
        assert len(get_operational_events("webhook.warning")) == len(get_audit_reasons("webhook.warned")) == 1
    simulation.wait(hours=24, seconds=1)
    simulation.emit()
    assert simulation.state.health_warning == "redirect"
    assert len(get_operational_events("webhook.warning")) == len(get_audit_reasons("webhook.warned")) == 2


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(
    simulation: Simulation, product, monkeypatch: pytest.MonkeyPatch, kind: str
):
    """Connection, timeout and TLS errors are retried in every phase of the request."""
    endpoint = simulation.subscribe("strict")
    getattr(FailureTrigger(endpoint, simulation.consumer, product, monkeypatch), kind)()
    (delivery,) = simulation.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, attempt.status, delivery.state) == (kind, "failed", "pending")
    assert 4 <= get_retry_delays([attempt])[0] <= 6


def test_blocked_address_fails_permanently(simulation: Simulation, product):
    simulation.subscribe("strict")
    product(ALLOW_NETWORKS=[])
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "ssrf_blocked")
    assert simulation.requests == 0


@pytest.mark.parametrize("status", [429, 503])
def test_the_longer_of_schedule_and_retry_after(simulation: Simulation, status: int):
    """On 429 and 503, the longer of the two delays applies."""
    simulation.subscribe("strict", {"jitter_kind": "none"})
    simulation.consumer.answer(busy(status, "60"), busy(status, "2"), SERVER_ERROR, SERVER_ERROR)
    (delivery,) = simulation.emit()
    assert get_retry_delays(simulation.run_schedule(delivery)) == [60, 5, 5, 300]
    assert delivery.state == "delivered"


@pytest.mark.parametrize("status", [500, 502, 401, 409])
def test_retry_after_is_ignored_on_other_statuses(simulation: Simulation, status: int):
    simulation.subscribe("strict", {"jitter_kind": "none"})
    simulation.consumer.answer(busy(status, "6000"))
    assert get_retry_delays(attempts_of(simulation.emit()[0])) == [5]


def test_three_deferrals_cost_no_attempt_of_the_schedule(simulation: Simulation):
    """The first three deferrals of a message are free, including delays of 0. The fourth uses a step."""
    simulation.subscribe("strict", {"jitter_kind": "none", "breaker": False})
    simulation.consumer.always = SERVER_ERROR
    simulation.consumer.answer(busy(429, "0"), *[busy(429, "60")] * 3)
    (delivery,) = simulation.emit()
    attempts = simulation.run_schedule(delivery)
    assert get_retry_delays(attempts) == [WAITS[0], 60, 60, 60, *WAITS[1:]]
    assert (len(attempts), delivery.deferrals, delivery.step) == (13, 3, 9)


def test_deferrals_count_per_message(simulation: Simulation):
    simulation.subscribe("strict", {"jitter_kind": "none", "breaker": False})
    simulation.consumer.answer(*[busy(503, "60")] * 3)
    first = simulation.emit()[0]
    simulation.run_schedule(first)
    simulation.consumer.answer(*[busy(503, "60")] * 3)
    second = simulation.emit()[0]
    simulation.run_schedule(second)
    assert [(each.state, each.deferrals, each.step) for each in (first, second)] == [("delivered", 3, 0)] * 2


def test_a_retry_after_beyond_the_window_means_a_last_try(simulation: Simulation):
    """If the last attempt is also deferred, the delivery becomes `window_exceeded`."""
    simulation.subscribe("strict", {"jitter_kind": "none", "max_wait": 6 * 86_400, "window": 3600})
    simulation.consumer.answer(busy(503, "3601"), busy(503, "3601"))
    (delivery,) = simulation.emit()
    assert get_retry_delays(simulation.run_schedule(delivery)) == pytest.approx([3540], abs=1)
    assert (delivery.state, delivery.last_error, delivery.attempts) == ("window_exceeded", "status_5xx", 2)


@pytest.mark.parametrize("response", ["500 Oops", "429 Busy", "404 Nothing"])
def test_receiver_can_abort_message(simulation: Simulation, response: str):
    """`webhook-delivery: abort-message` fails the delivery with `aborted_by_consumer`."""
    simulation.subscribe("strict")
    simulation.consumer.answer(reply(response, b"", ABORT))
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "aborted_by_consumer")
    assert simulation.state.enabled


def test_receiver_can_abort_resend(simulation: Simulation):
    """`abort-message` in response to a manual attempt also ends the retry schedule."""
    simulation.subscribe("strict")
    simulation.consumer.answer(SERVER_ERROR, reply("404 Nothing", b""), reply("409 Enough", b"", ABORT))
    (delivery,) = simulation.emit()
    for expected in ("pending", "failed_permanent"):
        simulation.act(lambda: resend(OPERATOR, delivery))
        delivery.refresh_from_db()
        assert delivery.state == expected
    assert (delivery.last_error, delivery.due_at) == ("aborted_by_consumer", None)


def test_an_attempt_keeps_its_evidence(simulation: Simulation):
    """The record has the body's digest, signature, address, status, duration and 8 kB of the response."""
    simulation.subscribe("strict")
    simulation.consumer.answer(reply("500 Oops", b"x" * 50_000))
    (attempt,) = attempts_of(simulation.emit()[0])
    (request,) = simulation.consumer.requests
    assert bytes(attempt.body_sha256 or b"") == hashlib.sha256(request.body).digest()
    assert attempt.signature == request.headers["webhook-signature"]
    assert (attempt.target_ip, attempt.http_status) == ("127.0.0.1", 500)
    assert bytes(attempt.reply_body) == b"x" * 8192
    assert attempt.duration_ms < 20_000


def test_exhausted_schedule(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `exhausted`, a warning is logged, and other endpoints receive an event."""
    endpoint = simulation.subscribe("strict", {"waits": [5]})
    other = make_endpoint(url=simulation.consumer.url, events=["webhook.attempt_exhausted"])
    make_endpoint(url=simulation.consumer.url, events=["webhook.attempt_exhausted"], tenant_id="unrelated")
    simulation.consumer.answer(SERVER_ERROR, SERVER_ERROR)
    (delivery,) = simulation.emit()
    simulation.run_schedule(delivery)
    (line,) = get_failure_log_lines(caplog.records)
    assert "exhausted after 2 attempts: status_5xx (event is " in line
    (event,) = get_operational_events("webhook.attempt_exhausted")
    assert get_recipient_ids(event) == {other.pk}
    assert json.loads(bytes(event.body))["data"] == {
        "webhook_id": endpoint.public_id,
        "state": "exhausted",
        "event_id": delivery.event.public_id,
        "event_type": "order.paid",
        "attempts": 2,
        "error": "status_5xx",
        "count": 1,
    }


@pytest.mark.slow
def test_permanent_failures_emit_events(simulation: Simulation):
    """Every permanent failure emits an operational event. A cancellation does not."""
    simulation.subscribe("strict", {"jitter_kind": "none", "window": 3600})
    simulation.consumer.answer(reply("404 Nothing", b""), busy(503, "9999"), busy(503, "9999"), SERVER_ERROR)
    simulation.emit()
    simulation.run_schedule(simulation.emit()[0])
    simulation.act(lambda: resume(OPERATOR, simulation.endpoint))
    simulation.emit(expires_at=now() + timedelta(seconds=3))
    simulation.act(lambda: pause(OPERATOR, simulation.endpoint))
    simulation.emit(expires_at=now() + timedelta(seconds=3))
    (cancelled,) = simulation.emit()
    simulation.act(lambda: cancel(OPERATOR, cancelled))
    simulation.wait(seconds=4)
    simulation.act(lambda: resume(OPERATOR, simulation.endpoint))
    simulation.act(lambda: pause(OPERATOR, simulation.endpoint))
    simulation.emit()
    simulation.act(lambda: disable(OPERATOR, simulation.endpoint))
    simulation.wait(seconds=31)
    removed = simulation.subscribe("strict")
    simulation.act(lambda: pause(OPERATOR, removed))
    simulation.emit()
    simulation.act(lambda: delete_endpoint(OPERATOR, removed))
    assert [(data["state"], data["error"]) for data in failure_events()] == [
        ("failed_permanent", "status_4xx"),
        ("window_exceeded", "status_5xx"),
        ("expired", "status_5xx"),
        ("expired", ""),
        ("dead_lettered", "endpoint_disabled"),
        ("dead_lettered", "endpoint_deleted"),
    ]


def failure_events() -> list[dict[str, Any]]:
    """Return the data of the permanent failure events, oldest first."""
    return [
        json.loads(bytes(event.body))["data"] for event in get_operational_events("webhook.attempt_exhausted")
    ]


def test_bulk_failures_are_reported_together(simulation: Simulation):
    """Disabling an endpoint can fail a million deliveries, which must not emit a million events."""
    endpoint = simulation.subscribe("strict")
    simulation.act(lambda: pause(OPERATOR, endpoint))
    (first, *_) = simulation.emit(40)
    simulation.act(lambda: disable(OPERATOR, endpoint))
    (data,) = failure_events()
    assert (data["count"], data["event_id"]) == (40, first.event.public_id)


@pytest.mark.parametrize("policy", ["standard", "strict"])
def test_failure_of_only_endpoint_notifies_partner_and_platform(simulation: Simulation, policy: str):
    """Failures of the notifications themselves are not reported."""
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    simulation.subscribe(policy, {"waits": []}, events=["order.*"])
    wants = {
        "url": simulation.consumer.url,
        "events": ["webhook.*"],
        "policy": "strict",
        "policy_overrides": {"waits": []},
    }
    others = [make_endpoint(**wants, partner_id="umbrella"), make_endpoint(**wants, partner_id=None)]
    simulation.consumer.always = SERVER_ERROR
    simulation.emit()
    simulation.wait(seconds=0)
    (event,) = get_operational_events("webhook.attempt_exhausted")
    assert get_recipient_ids(event) == {other.pk for other in others}
    assert set(Delivery.objects.values_list("state", flat=True)) == {"exhausted"}


def test_time_to_live_expires_delivery(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `expired` when its time to live has passed."""
    endpoint = simulation.subscribe("strict", {"time_to_live": 600})
    simulation.consumer.answer(SERVER_ERROR)
    simulation.act(lambda: pause(OPERATOR, endpoint))
    (late,) = simulation.emit()
    simulation.clock.advance(seconds=601)
    simulation.act(lambda: resume(OPERATOR, endpoint))
    late.refresh_from_db()
    assert (late.state, late.attempts, simulation.requests) == ("expired", 0, 0)
    assert len(get_failure_log_lines(caplog.records)) == 1
    (soon,) = simulation.emit(expires_at=now() + timedelta(seconds=3))
    assert (soon.state, soon.last_error, simulation.requests) == ("expired", "status_5xx", 1)


def test_backlog_exceeds_retry_window(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `window_exceeded` if a limit or a backlog leaves no time for attempts."""
    simulation.subscribe("strict")
    simulation.limit(days=4)
    (late,) = simulation.emit()
    simulation.wait(days=4, seconds=1)
    late.refresh_from_db()
    assert (late.state, late.attempts, simulation.requests) == ("window_exceeded", 0, 0)
    (line,) = get_failure_log_lines(caplog.records)
    assert "after 0 attempts: none (event is 345" in line


def test_timed_out_delivery_keeps_last_error(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    simulation.subscribe("strict")
    simulation.consumer.answer(SERVER_ERROR)
    (late,) = simulation.emit()
    simulation.limit(days=4)
    simulation.wait(days=4, seconds=1)
    late.refresh_from_db()
    assert (late.state, late.last_error) == ("window_exceeded", "status_5xx")
    (line,) = get_failure_log_lines(caplog.records)
    assert "ended as window_exceeded after 1 attempts: status_5xx" in line


def test_deleted_or_disabled_endpoint_dead_letters_deliveries(
    simulation: Simulation, caplog: pytest.LogCaptureFixture
):
    endpoint = simulation.subscribe("strict")
    simulation.act(lambda: pause(OPERATOR, endpoint))
    (switched_off,) = simulation.emit()
    simulation.act(lambda: disable(OPERATOR, endpoint))
    removed = simulation.subscribe("strict")
    simulation.act(lambda: pause(OPERATOR, removed))
    (orphan,) = simulation.emit()
    simulation.act(lambda: delete_endpoint(OPERATOR, removed))
    simulation.wait(seconds=40)
    assert states([switched_off, orphan]) == ["dead_lettered"] * 2
    errors = set(Delivery.objects.values_list("last_error", flat=True))
    assert errors == {"endpoint_disabled", "endpoint_deleted"}
    assert len(get_failure_log_lines(caplog.records)) == 2


def test_disabled_endpoint_receives_nothing(simulation: Simulation):
    """New events create no deliveries for a disabled endpoint, but can be recovered later."""
    endpoint = simulation.subscribe("strict")
    simulation.act(lambda: disable(OPERATOR, endpoint))
    assert simulation.emit(2) == []
    simulation.wait(seconds=60)
    assert simulation.requests == 0


def test_pause_keeps_deliveries_pending(simulation: Simulation):
    """Deliveries wait without attempts while the endpoint is paused, and are sent when it resumes."""
    endpoint = simulation.subscribe("strict")
    simulation.act(lambda: pause(OPERATOR, endpoint))
    waiting = simulation.emit(5)
    simulation.wait(hours=30)
    assert (states(waiting), simulation.requests) == (["pending"] * 5, 0)
    simulation.act(lambda: resume(OPERATOR, endpoint))
    assert states(waiting) == ["delivered"] * 5


def paused(endpoint: Endpoint) -> Callable[[], object]:
    pause(OPERATOR, endpoint)
    return lambda: resume(OPERATOR, endpoint)


def suspended(endpoint: Endpoint) -> Callable[[], object]:
    """Suspend as a project or its staff would, without calling the app before or after."""
    Tenant.objects.create(pk=endpoint.tenant_id, suspended_at=now())
    return lambda: Tenant.objects.update(suspended_at=None)


def partner_suspended(endpoint: Endpoint) -> Callable[[], object]:
    Tenant.objects.create(
        pk=endpoint.tenant_id, partner=Partner.objects.create(pk="umbrella", suspended_at=now())
    )
    return lambda: Partner.objects.update(suspended_at=None)


def held_by_receiver(endpoint: Endpoint) -> Callable[[], object]:
    """Hold the endpoint at the receiver's request, and then release it manually."""
    EndpointState.objects.update(hold_until=now() + timedelta(days=9), last_failure_at=now())
    return lambda: resume(OPERATOR, endpoint)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["strict", "exponential"])
@pytest.mark.parametrize("hold", [paused, suspended, partner_suspended, held_by_receiver])
def test_held_time_is_excluded_from_retry_window(
    simulation: Simulation, policy: str, hold: Callable[..., Callable[[], object]]
):
    """A pause or suspension discards neither deliveries nor their retries."""
    endpoint = simulation.subscribe(policy, {**STATELESS_OVERRIDES, "jitter_kind": "none"})
    simulation.consumer.always = SERVER_ERROR
    (free,) = simulation.emit()
    schedule = get_retry_delays(simulation.run_schedule(free))
    release = hold(endpoint)
    (held,) = simulation.emit()
    simulation.wait(days=5)
    simulation.act(release)
    simulation.wait(seconds=31)
    *waits, last = get_retry_delays(simulation.run_schedule(held))
    # The last wait can end at the deadline, so it depends on how long the attempts took.
    assert (waits, last) == (schedule[:-1], pytest.approx(schedule[-1], abs=60))


def test_a_failing_endpoint_blocks_no_other(simulation: Simulation):
    """An endpoint that fails or has an open breaker does not delay other endpoints."""
    bad = simulation.subscribe("strict", events=["order.paid"])
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(12)
    assert simulation.breaker == "open"
    simulation.consumer.always = OK
    good = simulation.subscribe("strict")
    assert states(simulation.emit(4)) == ["delivered"] * 4
    assert Delivery.objects.filter(endpoint=bad, state="delivered").count() == 0
    assert Delivery.objects.filter(endpoint=good).count() == 4


def test_default_format_and_signature(simulation: Simulation):
    """The body is a CloudEvent signed with Ed25519, so receivers need no secret."""
    registration = register_endpoint(
        OPERATOR, {"tenant_id": "acme", "url": simulation.consumer.url, "events": ["*"], "policy": "strict"}
    )
    simulation.endpoint = registration.endpoint
    simulation.emit(owner=("order", "7"))
    (request,) = simulation.consumer.requests
    check("v1a", registration.endpoint, "", request)
    event = from_http_event(HTTPMessage(request.headers, request.body))
    assert event.get_subject() == "order/7"
    assert {"seq", "environment"} <= event.get_attributes().keys()
    assert b"acme" not in request.body, "the tenant's id is the host's own"
