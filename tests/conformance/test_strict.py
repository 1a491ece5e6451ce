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

from tests.actions.builders import OPERATOR, make_endpoint
from tests.conformance.driving import now
from tests.conformance.test_formats import check
from tests.conformance.troubles import Trouble
from tests.conformance.walking import (
    ALONE,
    OK,
    OOPS,
    STATUSES,
    Walk,
    attempts_of,
    audited,
    busy,
    endings,
    heard,
    offsets,
    planned,
    states,
    told,
)
from tests.net.servers import reply
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.cancel import cancel
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, pause, resume
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.core.policies import STRICT
from webhooks_app.core.retry import compute_jitter, get_retry_delay
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Delivery, Endpoint, EndpointState, Partner, Tenant

HOUR = 3600
ABORT = "webhook-delivery: abort-message"
WAITS = [5, 300, 1800, 2 * HOUR, 5 * HOUR, 10 * HOUR, 14 * HOUR, 20 * HOUR, 24 * HOUR]
OFFSETS = [sum(WAITS[:count]) for count in range(10)]
RETRIED = {401, 407, 409, 429, *range(500, 600)}


def test_retry_delays(walk: Walk):
    """The delays are 5 seconds, 5 and 30 minutes, and 2, 5, 10, 14, 20 and 24 hours, totaling 75:35:05."""
    walk.subscribe("strict", {"jitter_kind": "none"})
    walk.consumer.always = OOPS
    (delivery,) = walk.emit()
    attempts = walk.play(delivery)
    assert planned(attempts) == WAITS
    assert OFFSETS[-1] == 75 * HOUR + 35 * 60 + 5
    assert all(abs(real - due) <= 2 for real, due in zip(offsets(attempts), OFFSETS, strict=True))
    assert [each.status for each in attempts] == ["failed"] * 9 + ["dead"]
    assert (delivery.state, delivery.last_error) == ("exhausted", "status_5xx")


def test_jitter_is_twenty_percent_per_delivery(walk: Walk):
    """Jitter is derived from the delivery ID, so the delays are reproducible."""
    walk.subscribe("strict", ALONE)
    walk.consumer.always = OOPS
    several = {}
    for _ in range(2):
        (delivery,) = walk.emit()
        several[delivery.public_id] = planned(walk.play(delivery))
    for public_id, waits in several.items():
        pairs = zip(waits, WAITS, strict=True)
        assert all(0.8 * nominal <= wait <= 1.2 * nominal for wait, nominal in pairs)
        jitters = [compute_jitter(STRICT, delivery=public_id, step=step, chance=0.123) for step in range(9)]
        computed = [get_retry_delay(STRICT, step, jitter) for step, jitter in enumerate(jitters)]
        assert waits == pytest.approx(computed, abs=1e-5)
    first, second = several.values()
    assert first != second


def test_delays_are_reproducible(walk: Walk):
    """A restarted schedule has the same delays to the microsecond."""
    walk.subscribe("strict", {"breaker": False})
    walk.consumer.always = OOPS
    (delivery,) = walk.emit()
    once = planned(walk.play(delivery))
    again = {"state": "pending", "due_at": now(), "finished_at": None, "step": 0, "started_at": now()}
    Delivery.objects.update(**again)
    assert planned(walk.play(delivery))[9:] == once


def test_schedule_override_is_bounded(walk: Walk):
    """An endpoint can override the schedule within bounds, but cannot retry indefinitely."""
    walk.subscribe("strict", {"waits": [10, 20], "jitter": 0.0})
    walk.consumer.always = OOPS
    assert planned(walk.play(walk.emit()[0])) == [10, 20]
    for waits in ([0.5], [1] * 30, [691_201]):
        with pytest.raises(InvalidRequest):
            walk.subscribe("strict", {"waits": waits})


def test_outcome_by_status(walk: Walk):
    """A 2xx succeeds. 401, 407, 409, 429 and 5xx are retried. 3xx and other 4xx fail permanently."""
    walk.subscribe("strict", ALONE, max_in_flight=1000)
    found = {status: state for status, (state, _) in walk.answers(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(300, 500)) - RETRIED - {410}
    )


def test_410_is_final_and_disables_at_once(walk: Walk):
    """The endpoint's other pending deliveries also finish without being sent."""
    walk.subscribe("strict")
    walk.consumer.answer(OOPS, reply("410 Gone", b""))
    waiting, gone = walk.emit(2)
    assert states([waiting, gone]) == ["pending", "failed_permanent"]
    assert (walk.state.enabled, walk.state.disabled_reason) == (False, "gone")
    walk.play(waiting)
    assert (waiting.state, waiting.last_error, walk.requests) == ("dead_lettered", "endpoint_disabled", 2)


def test_redirect_fails_permanently_and_warns(walk: Walk):
    """A redirect is neither followed nor retried, and causes one endpoint warning."""
    walk.subscribe("strict")
    walk.consumer.always = reply("302 Found", b"", f"Location: {walk.consumer.url}")
    (first,) = walk.emit()
    (attempt,) = attempts_of(first)
    assert (first.state, attempt.error, attempt.status) == ("failed_permanent", "redirect", "dead")
    walk.emit(3)
    assert walk.requests == 4
    assert walk.state.health_warning == "redirect"
    (event,) = told("webhook.warning")
    assert json.loads(bytes(event.body))["data"]["reason"] == "redirect"
    assert audited("webhook.warned") == [("webhook.warned", "redirect")]


def test_intermittent_redirects_warn_once(walk: Walk):
    """A success clears the displayed warning. A new one is sent only after a day without redirects."""
    walk.subscribe("strict")
    moved = reply("301 Moved", b"", "Location: /other")
    walk.consumer.answer(*[moved, OK] * 4)
    for hours in (0, 1, 23):
        walk.wait(hours=hours)
        for expected in ("redirect", ""):
            walk.emit()
            assert walk.state.health_warning == expected
        assert len(told("webhook.warning")) == len(audited("webhook.warned")) == 1
    walk.wait(hours=24, seconds=1)
    walk.emit()
    assert walk.state.health_warning == "redirect"
    assert len(told("webhook.warning")) == len(audited("webhook.warned")) == 2


@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(walk: Walk, product, monkeypatch: pytest.MonkeyPatch, kind: str):
    """Connection, timeout and TLS errors are retried in every phase of the request."""
    endpoint = walk.subscribe("strict")
    getattr(Trouble(endpoint, walk.consumer, product, monkeypatch), kind)()
    (delivery,) = walk.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, attempt.status, delivery.state) == (kind, "failed", "pending")
    assert 4 <= planned([attempt])[0] <= 6


def test_blocked_address_fails_permanently(walk: Walk, product):
    walk.subscribe("strict")
    product(ALLOW_NETWORKS=[])
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "ssrf_blocked")
    assert walk.requests == 0


@pytest.mark.parametrize("status", [429, 503])
def test_the_longer_of_schedule_and_retry_after(walk: Walk, status: int):
    """On 429 and 503, the longer of the two delays applies."""
    walk.subscribe("strict", {"jitter_kind": "none"})
    walk.consumer.answer(busy(status, "60"), busy(status, "2"), OOPS, OOPS)
    (delivery,) = walk.emit()
    assert planned(walk.play(delivery)) == [60, 5, 5, 300]
    assert delivery.state == "delivered"


@pytest.mark.parametrize("status", [500, 502, 401, 409])
def test_retry_after_is_ignored_on_other_statuses(walk: Walk, status: int):
    walk.subscribe("strict", {"jitter_kind": "none"})
    walk.consumer.answer(busy(status, "6000"))
    assert planned(attempts_of(walk.emit()[0])) == [5]


def test_three_deferrals_cost_no_attempt_of_the_schedule(walk: Walk):
    """The first three deferrals of a message are free, including delays of 0. The fourth uses a step."""
    walk.subscribe("strict", {"jitter_kind": "none", "breaker": False})
    walk.consumer.always = OOPS
    walk.consumer.answer(busy(429, "0"), *[busy(429, "60")] * 3)
    (delivery,) = walk.emit()
    attempts = walk.play(delivery)
    assert planned(attempts) == [WAITS[0], 60, 60, 60, *WAITS[1:]]
    assert (len(attempts), delivery.deferrals, delivery.step) == (13, 3, 9)


def test_deferrals_count_per_message(walk: Walk):
    walk.subscribe("strict", {"jitter_kind": "none", "breaker": False})
    walk.consumer.answer(*[busy(503, "60")] * 3)
    first = walk.emit()[0]
    walk.play(first)
    walk.consumer.answer(*[busy(503, "60")] * 3)
    second = walk.emit()[0]
    walk.play(second)
    assert [(each.state, each.deferrals, each.step) for each in (first, second)] == [("delivered", 3, 0)] * 2


def test_a_retry_after_beyond_the_window_means_a_last_try(walk: Walk):
    """If the last attempt is also deferred, the delivery becomes `window_exceeded`."""
    walk.subscribe("strict", {"jitter_kind": "none", "max_wait": 6 * 86_400, "window": 3600})
    walk.consumer.answer(busy(503, "3601"), busy(503, "3601"))
    (delivery,) = walk.emit()
    assert planned(walk.play(delivery)) == pytest.approx([3540], abs=1)
    assert (delivery.state, delivery.last_error, delivery.attempts) == ("window_exceeded", "status_5xx", 2)


@pytest.mark.parametrize("response", ["500 Oops", "429 Busy", "404 Nothing"])
def test_receiver_can_abort_message(walk: Walk, response: str):
    """`webhook-delivery: abort-message` fails the delivery with `aborted_by_consumer`."""
    walk.subscribe("strict")
    walk.consumer.answer(reply(response, b"", ABORT))
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "aborted_by_consumer")
    assert walk.state.enabled


def test_receiver_can_abort_resend(walk: Walk):
    """`abort-message` in response to a manual attempt also ends the retry schedule."""
    walk.subscribe("strict")
    walk.consumer.answer(OOPS, reply("404 Nothing", b""), reply("409 Enough", b"", ABORT))
    (delivery,) = walk.emit()
    for expected in ("pending", "failed_permanent"):
        walk.act(lambda: resend(OPERATOR, delivery))
        delivery.refresh_from_db()
        assert delivery.state == expected
    assert (delivery.last_error, delivery.due_at) == ("aborted_by_consumer", None)


def test_an_attempt_keeps_its_evidence(walk: Walk):
    """The record has the body's digest, signature, address, status, duration and 8 kB of the response."""
    walk.subscribe("strict")
    walk.consumer.answer(reply("500 Oops", b"x" * 50_000))
    (attempt,) = attempts_of(walk.emit()[0])
    (request,) = walk.consumer.requests
    assert bytes(attempt.body_sha256 or b"") == hashlib.sha256(request.body).digest()
    assert attempt.signature == request.headers["webhook-signature"]
    assert (attempt.target_ip, attempt.http_status) == ("127.0.0.1", 500)
    assert bytes(attempt.reply_body) == b"x" * 8192
    assert attempt.duration_ms < 20_000


def test_exhausted_schedule(walk: Walk, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `exhausted`, a warning is logged, and other endpoints receive an event."""
    endpoint = walk.subscribe("strict", {"waits": [5]})
    other = make_endpoint(url=walk.consumer.url, events=["webhook.attempt_exhausted"])
    make_endpoint(url=walk.consumer.url, events=["webhook.attempt_exhausted"], tenant_id="stranger")
    walk.consumer.answer(OOPS, OOPS)
    (delivery,) = walk.emit()
    walk.play(delivery)
    (line,) = endings(caplog.records)
    assert "exhausted after 2 attempts: status_5xx (event is " in line
    (event,) = told("webhook.attempt_exhausted")
    assert heard(event) == {other.pk}
    assert json.loads(bytes(event.body))["data"] == {
        "webhook_id": endpoint.public_id,
        "state": "exhausted",
        "event_id": delivery.event.public_id,
        "event_type": "order.paid",
        "attempts": 2,
        "error": "status_5xx",
        "count": 1,
    }


def test_permanent_failures_emit_events(walk: Walk):
    """Every permanent failure emits an operational event. A cancellation does not."""
    walk.subscribe("strict", {"jitter_kind": "none", "window": 3600})
    walk.consumer.answer(reply("404 Nothing", b""), busy(503, "9999"), busy(503, "9999"), OOPS)
    walk.emit()
    walk.play(walk.emit()[0])
    walk.act(lambda: resume(OPERATOR, walk.endpoint))
    walk.emit(expires_at=now() + timedelta(seconds=3))
    walk.act(lambda: pause(OPERATOR, walk.endpoint))
    walk.emit(expires_at=now() + timedelta(seconds=3))
    (cancelled,) = walk.emit()
    walk.act(lambda: cancel(OPERATOR, cancelled))
    walk.wait(seconds=4)
    walk.act(lambda: resume(OPERATOR, walk.endpoint))
    walk.act(lambda: pause(OPERATOR, walk.endpoint))
    walk.emit()
    walk.act(lambda: disable(OPERATOR, walk.endpoint))
    walk.wait(seconds=31)
    removed = walk.subscribe("strict")
    walk.act(lambda: pause(OPERATOR, removed))
    walk.emit()
    walk.act(lambda: delete_endpoint(OPERATOR, removed))
    assert [(data["state"], data["error"]) for data in failure_events()] == [
        ("failed_permanent", "status_4xx"),
        ("window_exceeded", "status_5xx"),
        ("expired", "status_5xx"),
        ("expired", "event_unavailable"),
        ("dead_lettered", "endpoint_disabled"),
        ("dead_lettered", "endpoint_deleted"),
    ]


def failure_events() -> list[dict[str, Any]]:
    """Return the data of the permanent failure events, oldest first."""
    return [json.loads(bytes(event.body))["data"] for event in told("webhook.attempt_exhausted")]


def test_bulk_failures_are_reported_together(walk: Walk):
    """Disabling an endpoint can fail a million deliveries, which must not emit a million events."""
    endpoint = walk.subscribe("strict")
    walk.act(lambda: pause(OPERATOR, endpoint))
    (first, *_) = walk.emit(40)
    walk.act(lambda: disable(OPERATOR, endpoint))
    (data,) = failure_events()
    assert (data["count"], data["event_id"]) == (40, first.event.public_id)


@pytest.mark.parametrize("policy", ["standard", "strict"])
def test_failure_of_only_endpoint_notifies_partner_and_platform(walk: Walk, policy: str):
    """Failures of the notifications themselves are not reported."""
    Tenant.objects.create(id="acme", partner=Partner.objects.create(id="umbrella"))
    walk.subscribe(policy, {"waits": []}, events=["order.*"])
    wants = {
        "url": walk.consumer.url,
        "events": ["webhook.*"],
        "policy": "strict",
        "policy_overrides": {"waits": []},
    }
    others = [make_endpoint(**wants, partner_id="umbrella"), make_endpoint(**wants, partner_id=None)]
    walk.consumer.always = OOPS
    walk.emit()
    walk.wait(seconds=0)
    (event,) = told("webhook.attempt_exhausted")
    assert heard(event) == {other.pk for other in others}
    assert set(Delivery.objects.values_list("state", flat=True)) == {"exhausted"}


def test_time_to_live_expires_delivery(walk: Walk, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `expired` when its time to live has passed."""
    endpoint = walk.subscribe("strict", {"time_to_live": 600})
    walk.consumer.answer(OOPS)
    walk.act(lambda: pause(OPERATOR, endpoint))
    (late,) = walk.emit()
    walk.clock.advance(seconds=601)
    walk.act(lambda: resume(OPERATOR, endpoint))
    late.refresh_from_db()
    assert (late.state, late.attempts, walk.requests) == ("expired", 0, 0)
    assert len(endings(caplog.records)) == 1
    (soon,) = walk.emit(expires_at=now() + timedelta(seconds=3))
    assert (soon.state, soon.last_error, walk.requests) == ("expired", "status_5xx", 1)


def test_backlog_exceeds_retry_window(walk: Walk, caplog: pytest.LogCaptureFixture):
    """The delivery becomes `window_exceeded` if a limit or a backlog leaves no time for attempts."""
    walk.subscribe("strict")
    walk.limit(days=4)
    (late,) = walk.emit()
    walk.wait(days=4, seconds=1)
    late.refresh_from_db()
    assert (late.state, late.attempts, walk.requests) == ("window_exceeded", 0, 0)
    (line,) = endings(caplog.records)
    assert "after 0 attempts: none (event is 345" in line


def test_timed_out_delivery_keeps_last_error(walk: Walk, caplog: pytest.LogCaptureFixture):
    walk.subscribe("strict")
    walk.consumer.answer(OOPS)
    (late,) = walk.emit()
    walk.limit(days=4)
    walk.wait(days=4, seconds=1)
    late.refresh_from_db()
    assert (late.state, late.last_error) == ("window_exceeded", "status_5xx")
    (line,) = endings(caplog.records)
    assert "ended as window_exceeded after 1 attempts: status_5xx" in line


def test_deleted_or_disabled_endpoint_dead_letters_deliveries(walk: Walk, caplog: pytest.LogCaptureFixture):
    endpoint = walk.subscribe("strict")
    walk.act(lambda: pause(OPERATOR, endpoint))
    (switched_off,) = walk.emit()
    walk.act(lambda: disable(OPERATOR, endpoint))
    removed = walk.subscribe("strict")
    walk.act(lambda: pause(OPERATOR, removed))
    (orphan,) = walk.emit()
    walk.act(lambda: delete_endpoint(OPERATOR, removed))
    walk.wait(seconds=40)
    assert states([switched_off, orphan]) == ["dead_lettered"] * 2
    errors = set(Delivery.objects.values_list("last_error", flat=True))
    assert errors == {"endpoint_disabled", "endpoint_deleted"}
    assert len(endings(caplog.records)) == 2


def test_disabled_endpoint_receives_nothing(walk: Walk):
    """New events create no deliveries for a disabled endpoint, but can be recovered later."""
    endpoint = walk.subscribe("strict")
    walk.act(lambda: disable(OPERATOR, endpoint))
    assert walk.emit(2) == []
    walk.wait(seconds=60)
    assert walk.requests == 0


def test_pause_keeps_deliveries_pending(walk: Walk):
    """Deliveries wait without attempts while the endpoint is paused, and are sent when it resumes."""
    endpoint = walk.subscribe("strict")
    walk.act(lambda: pause(OPERATOR, endpoint))
    waiting = walk.emit(5)
    walk.wait(hours=30)
    assert (states(waiting), walk.requests) == (["pending"] * 5, 0)
    walk.act(lambda: resume(OPERATOR, endpoint))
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


@pytest.mark.parametrize("policy", ["strict", "exponential"])
@pytest.mark.parametrize("hold", [paused, suspended, partner_suspended, held_by_receiver])
def test_held_time_is_excluded_from_retry_window(
    walk: Walk, policy: str, hold: Callable[..., Callable[[], object]]
):
    """A pause or suspension discards neither deliveries nor their retries."""
    endpoint = walk.subscribe(policy, {**ALONE, "jitter_kind": "none"})
    walk.consumer.always = OOPS
    (free,) = walk.emit()
    schedule = planned(walk.play(free))
    release = hold(endpoint)
    (held,) = walk.emit()
    walk.wait(days=5)
    walk.act(release)
    walk.wait(seconds=31)
    *waits, last = planned(walk.play(held))
    # The last wait can end at the deadline, so it depends on how long the attempts took.
    assert (waits, last) == (schedule[:-1], pytest.approx(schedule[-1], abs=60))


def test_a_failing_endpoint_blocks_no_other(walk: Walk):
    """An endpoint that fails or has an open breaker does not delay other endpoints."""
    bad = walk.subscribe("strict", events=["order.paid"])
    walk.consumer.always = OOPS
    walk.emit(12)
    assert walk.breaker == "open"
    walk.consumer.always = OK
    good = walk.subscribe("strict")
    assert states(walk.emit(4)) == ["delivered"] * 4
    assert Delivery.objects.filter(endpoint=bad, state="delivered").count() == 0
    assert Delivery.objects.filter(endpoint=good).count() == 4


def test_default_format_and_signature(walk: Walk):
    """The body is a CloudEvent signed with Ed25519, so receivers need no secret."""
    registration = register_endpoint(
        OPERATOR, tenant_id="acme", url=walk.consumer.url, events=["*"], policy="strict"
    )
    walk.endpoint = registration.endpoint
    walk.emit(owner=("order", "7"))
    (request,) = walk.consumer.requests
    check("v1a", registration.endpoint, "", request)
    event = from_http_event(HTTPMessage(request.headers, request.body))
    assert event.get_subject() == "order/7"
    assert {"seq", "environment"} <= event.get_attributes().keys()
    assert b"acme" not in request.body, "the tenant's id is the host's own"
