"""The circuit breaker, automatic disabling and health notifications of the `strict` policy."""

import json
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
import standardwebhooks

from tests.actions.builders import OPERATOR, make_endpoint
from tests.conformance.driving import SECRET, now
from tests.conformance.walking import OK, OOPS, Walk, attempts_of, audited, heard, states, told
from tests.net.servers import reply
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable, enable
from webhooks_app.models import Attempt, Delivery, EndpointState, Partner, Tenant
from webhooks_app.signals import breaker_changed, endpoint_recovered, endpoint_warned

GONE = reply("410 Gone", b"")
ABORT = "webhook-delivery: abort-message"


@pytest.fixture
def signalled() -> Iterator[list[tuple[str, str]]]:
    """The health signals that were sent, in order."""
    seen: list[tuple[str, str]] = []

    def of(name: str) -> Any:
        def listen(**values: Any) -> None:
            seen.append((values.get("state", name), values["reason"]))

        return listen

    signals = {"breaker": breaker_changed, "recovered": endpoint_recovered, "warned": endpoint_warned}
    listeners = {name: of(name) for name in signals}
    for name, signal in signals.items():
        signal.connect(listeners[name])
    yield seen
    for name, signal in signals.items():
        signal.disconnect(listeners[name])


def open_breaker(walk: Walk, **values: Any) -> list[Delivery]:
    """Return ten deliveries that have failed in a row and are not due again soon."""
    walk.subscribe("strict", {"waits": [86_000], "jitter": 0.0}, **values)
    walk.consumer.always = OOPS
    failed = walk.emit(10)
    assert walk.breaker == "open"
    return failed


def test_ten_consecutive_failures_open_breaker(walk: Walk):
    """A success in between resets the count."""
    walk.subscribe("strict")
    walk.consumer.answer(*[OOPS] * 9, OK, *[OOPS] * 9)
    walk.emit(19)
    assert (walk.breaker, walk.state.consecutive_failures) == ("closed", 9)
    walk.consumer.answer(OOPS)
    walk.emit()
    assert (walk.breaker, walk.state.breaker_error) == ("open", "status_5xx")


@pytest.mark.parametrize("status", ["404 Nothing", "302 Found", "500 Oops", "503 Busy"])
def test_every_kind_of_failure_counts(walk: Walk, status: str):
    """Every non-2xx result counts toward the breaker, including permanent failures."""
    walk.subscribe("strict")
    walk.consumer.always = reply(status, b"")
    walk.emit(10)
    assert walk.breaker == "open"


def test_burst_of_429_responses_counts_once(walk: Walk):
    """A burst of 429 responses holds the endpoint. Only ten consecutive bursts open the breaker."""
    walk.subscribe("strict", {"waits": [86_000], "jitter": 0.0})
    walk.consumer.always = reply("429 Busy", b"")
    EndpointState.objects.update(window=100)
    walk.emit(40)
    assert (walk.breaker, walk.state.consecutive_failures) == ("closed", 40)
    walk.wait(seconds=2)
    walk.emit()
    assert walk.breaker == "open"


def test_while_open_events_are_held_not_dropped(walk: Walk):
    """Held deliveries make no requests and do not advance their retry schedule."""
    open_breaker(walk)
    before = list(Delivery.objects.order_by("pk").values())
    held = walk.emit(5)
    walk.wait(seconds=29)
    assert walk.requests == 10
    assert [(each.attempts, each.step, each.state) for each in held] == [(0, 0, "pending")] * 5
    assert list(Delivery.objects.order_by("pk").values())[:10] == before


def test_limited_probes_are_sent_after_thirty_seconds(walk: Walk):
    """A half-open breaker sends at most three probes, using the oldest held deliveries."""
    open_breaker(walk)
    held = walk.emit(5)
    walk.wait(seconds=31)
    assert walk.requests == 13
    probes = Attempt.objects.filter(trigger="probe")
    assert {each.delivery_id for each in probes} == {each.pk for each in held[:3]}
    assert walk.breaker == "open"


def test_failed_probe_does_not_use_attempt(walk: Walk):
    """A failed probe is recorded but does not advance the retry schedule."""
    open_breaker(walk)
    (held,) = walk.emit()
    walk.wait(seconds=31)
    held.refresh_from_db()
    (probe,) = attempts_of(held)
    assert (probe.trigger, probe.status, probe.next_attempt_at) == ("probe", "failed", None)
    assert (held.state, held.step, held.attempts) == ("pending", 0, 1)
    assert held.due_at is not None
    assert held.due_at <= now() + timedelta(seconds=61), "it stands back for two rounds at most"


@pytest.mark.parametrize("response", [reply("404 Nothing", b""), reply("500 Oops", b"", ABORT)])
def test_permanent_failure_applies_to_probe(walk: Walk, response: bytes):
    """A non-retryable 4xx or an abort fails the delivery even if it was sent as a probe."""
    open_breaker(walk)
    walk.consumer.always = response
    (held,) = walk.emit()
    walk.wait(seconds=31)
    (probe,) = attempts_of(held)
    assert (states([held]), probe.status) == (["failed_permanent"], "dead")
    walk.wait(hours=1)
    assert len(attempts_of(held)) == 1


def test_aborted_messages_do_not_affect_health(walk: Walk):
    """`abort-message` applies to one message. It neither opens the breaker nor disables the endpoint."""
    walk.subscribe("strict")
    walk.consumer.always = reply("500 Oops", b"", ABORT)
    assert set(states(walk.emit(30))) == {"failed_permanent"}
    assert (walk.breaker, walk.state.consecutive_failures) == ("closed", 0)


def test_success_closes_breaker_and_releases_deliveries(walk: Walk):
    """Each held event is delivered once."""
    failed = open_breaker(walk)
    held = walk.emit(20)
    walk.wait(seconds=31)
    walk.consumer.always = OK
    walk.wait(seconds=31)
    assert (walk.breaker, walk.state.consecutive_failures) == ("closed", 0)
    assert states(held) == ["delivered"] * 20
    assert states(failed) == ["pending"] * 10, "their retries are not due yet"
    assert walk.requests == 10 + 3 + 20


@pytest.mark.parametrize("index", [0, 1, 2])
def test_one_success_of_a_round_is_enough(walk: Walk, index: int):
    """One successful probe closes the breaker, regardless of the order in which the probes finish."""
    open_breaker(walk)
    held = walk.emit(20)
    responses = [reply("404 Nothing", b"")] * 3
    responses[index] = OK
    walk.consumer.always = OK
    walk.consumer.answer(*responses)
    walk.wait(seconds=31)
    assert walk.breaker == "closed"
    assert sorted(states(held)) == ["delivered"] * 18 + ["failed_permanent"] * 2


def test_failed_probe_reopens_breaker_for_thirty_seconds(walk: Walk):
    open_breaker(walk)
    walk.emit(4)
    walk.wait(seconds=31)
    walk.consumer.always = OK
    walk.wait(seconds=28)
    assert (walk.requests, walk.breaker) == (13, "open")
    walk.wait(seconds=3)
    assert walk.breaker == "closed"


def test_idle_endpoint_is_probed_with_signed_ping(walk: Walk):
    """If no deliveries are held, the probe is a signed ping event that has no delivery record."""
    endpoint = open_breaker(walk)[0].endpoint
    walk.consumer.always = OK
    walk.wait(seconds=31)
    assert (walk.breaker, walk.requests) == ("closed", 11)
    request = walk.consumer.requests[-1]
    payload = standardwebhooks.Webhook(SECRET).verify(request.body, request.headers)
    assert (payload["type"], payload["data"]) == ("webhook.ping", {"webhook_id": endpoint.public_id})
    ping = Attempt.objects.get(event_type="webhook.ping")
    assert (ping.delivery_id, ping.trigger, ping.status) == (None, "probe", "succeeded")
    assert walk.state.delivered == 0


def test_changes_are_audited_and_signalled(walk: Walk, signalled: list[tuple[str, str]]):
    """Opening and closing are audited and signaled. Probe rounds appear only as attempts."""
    open_breaker(walk)
    walk.wait(seconds=31)
    walk.consumer.always = OK
    walk.wait(seconds=31)
    kinds = ("webhook.breaker_opened", "webhook.breaker_half_opened", "webhook.breaker_closed")
    opened, _, closed = ((kind, "status_5xx") for kind in kinds)
    assert audited(*kinds) == [opened, closed]
    assert signalled == [
        ("open", "status_5xx"),
        ("closed", "status_5xx"),
        ("recovered", "breaker_closed"),
    ]


def test_recovery_emits_event(walk: Walk):
    """`webhook.recovered` is sent when the breaker closes, including to the tenant's other endpoints."""
    open_breaker(walk)
    other = make_endpoint(url=walk.consumer.url, events=["webhook.recovered"])
    walk.consumer.always = OK
    walk.wait(seconds=31)
    (event,) = told("webhook.recovered")
    assert heard(event) == {other.pk}
    assert json.loads(bytes(event.body))["data"]["reason"] == "breaker_closed"


def test_test_delivery_does_not_affect_health(walk: Walk):
    """Neither successful nor failed test deliveries affect endpoint health."""
    endpoint = open_breaker(walk)[0].endpoint
    before = EndpointState.objects.values().get()
    for response in (OK, *[OOPS] * 10, GONE):
        walk.consumer.answer(response)
        walk.act(lambda: send_test(OPERATOR, endpoint))
    assert {**EndpointState.objects.values().get(), "tested_at": None} == before
    assert Attempt.objects.filter(trigger="test").count() == 12
    walk.wait(seconds=29)
    assert walk.breaker == "open"


def test_expired_delivery_is_not_used_as_probe(walk: Walk):
    """The retry window keeps running while the breaker is open. A delivery past it is not used as a probe."""
    open_breaker(walk)
    late = walk.emit(expires_at=now() + timedelta(seconds=20))[0]
    walk.consumer.always = OK
    walk.wait(seconds=31)
    late.refresh_from_db()
    assert (late.state, late.attempts, walk.breaker) == ("expired", 0, "closed")


def test_a_breaker_may_be_switched_off(walk: Walk):
    """An endpoint can turn off the breaker or change its threshold."""
    walk.subscribe("strict", {"breaker": False})
    walk.consumer.always = OOPS
    walk.emit(30)
    assert (walk.breaker, walk.requests) == ("closed", 30)
    walk.subscribe("strict", {"breaker": {"failures": 2}})
    walk.emit(2)
    assert walk.breaker == "open"


def fail(walk: Walk) -> None:
    """Fail one delivery permanently now."""
    walk.consumer.always = reply("404 Nothing", b"")
    walk.emit()


def endpoint_without_breaker(walk: Walk, overrides: dict[str, Any] | None = None) -> None:
    """Create an endpoint without a breaker, so that it receives no pings."""
    walk.subscribe("strict", {"breaker": False, **(overrides or {})})


def test_five_days_of_failures_disable_endpoint(walk: Walk):
    """This applies even while the circuit breaker is active."""
    walk.subscribe("strict")
    walk.consumer.always = OOPS
    walk.emit(10)
    hours = 0.0
    while walk.state.enabled:
        walk.wait(hours=3)
        hours += 3
        assert hours < 200
    assert 119 <= hours <= 123
    assert walk.state.disabled_reason == "failing"
    assert [json.loads(bytes(each.body))["data"]["reason"] for each in told("webhook.disabled")] == [
        "failing"
    ]


def test_warning_is_sent_at_72_hours(walk: Walk, signalled: list[tuple[str, str]]):
    """The tenant is warned once, 72 hours after the first failure, without waiting for another failure."""
    endpoint_without_breaker(walk)
    other = make_endpoint(url=walk.consumer.url, events=["webhook.warning"])
    for hours in (0, 13, 20):
        walk.wait(hours=hours)
        fail(walk)
    seen = []
    for hours in (38.9, 0.2, 9, 30):
        walk.wait(hours=hours)
        seen.append(len(told("webhook.warning")))
    assert seen == [0, 1, 1, 1]
    (event,) = told("webhook.warning")
    data = json.loads(bytes(event.body))["data"]
    assert (data["reason"], data["progress"], data["failures"]) == ("failing", 0.6, 3)
    assert heard(event) == {other.pk}
    assert signalled == [("warned", "failing")]
    assert len(audited("webhook.warned")) == 1


def test_disabled_or_deleted_endpoint_is_not_warned(walk: Walk):
    for end in (disable, delete_endpoint):
        endpoint_without_breaker(walk)
        for hours in (0, 13):
            walk.wait(hours=hours)
            fail(walk)
        assert walk.state.warn_at is not None
        walk.act(lambda end=end: end(OPERATOR, walk.endpoint))
        walk.wait(hours=72)
        assert (told("webhook.warning"), walk.state.warn_at) == ([], None)


def test_sporadic_failures_do_not_start_failure_period(walk: Walk):
    """The failure period starts only after several failures within 24 hours."""
    endpoint_without_breaker(walk)
    for _ in range(8):
        fail(walk)
        walk.clock.advance(hours=25)
    assert (walk.state.enabled, walk.state.warnings) == (True, 0)


def test_short_burst_does_not_start_failure_period(walk: Walk):
    """The first and last failures must be at least 12 hours apart."""
    endpoint_without_breaker(walk)
    for hours in (0, 4, 7, 110, 4):
        walk.clock.advance(hours=hours)
        fail(walk)
    assert walk.state.enabled
    walk.clock.advance(hours=8)
    fail(walk)
    assert walk.state.enabled, "the present burst is twelve hours old, not five days"


def test_inactivity_does_not_end_failure_period(walk: Walk):
    """Only a success ends the period. A failure five days after its start disables the endpoint."""
    endpoint_without_breaker(walk)
    for hours in (0, 13, 106.9):
        walk.clock.advance(hours=hours)
        fail(walk)
    assert walk.state.enabled
    walk.clock.advance(hours=0.2)
    fail(walk)
    assert not walk.state.enabled


def test_success_resets_failure_period(walk: Walk, signalled: list[tuple[str, str]]):
    """A success clears the failure period and the warning, and notifies the warning's recipients."""
    endpoint_without_breaker(walk)
    for hours in (0, 13, 22, 22, 20):
        walk.wait(hours=hours)
        fail(walk)
    assert walk.state.warnings == 1
    walk.consumer.always = OK
    walk.emit()
    assert (walk.state.warnings, walk.state.consecutive_failures, walk.state.failing_from) == (0, 0, None)
    assert signalled == [("warned", "failing"), ("recovered", "delivered")]
    assert len(told("webhook.recovered")) == 1
    walk.clock.advance(hours=50)
    fail(walk)
    assert walk.state.enabled


def test_auto_disable_can_be_turned_off(walk: Walk):
    """Deliveries then finish according to their retry schedule."""
    endpoint_without_breaker(walk, {"auto_disable": False, "waits": [5, 40_000]})
    for _ in range(7):
        walk.consumer.always = OOPS
        (delivery,) = walk.emit()
        walk.play(delivery)
        assert delivery.state == "exhausted"
        walk.clock.advance(hours=12)
    assert (walk.state.enabled, told("webhook.warning")) == (True, [])


def test_enabling_resets_health(walk: Walk):
    """One failure after enabling does not disable the endpoint, warn or open the breaker."""
    endpoint = open_breaker(walk)[0].endpoint
    while walk.state.enabled:
        walk.wait(hours=6)
    assert len(told("webhook.warning")) == 1
    walk.act(lambda: enable(OPERATOR, endpoint))
    fail(walk)
    state = walk.state
    assert (state.enabled, state.breaker, state.consecutive_failures) == (True, "closed", 1)
    assert (state.warnings, len(told("webhook.warning"))) == (0, 1)


def test_health_event_recipients(walk: Walk):
    """Other tenant, partner and platform endpoints receive the events. The affected endpoint does not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    Tenant.objects.create(id="sister", partner=partner)
    walk.subscribe("strict")
    wants = {"url": walk.consumer.url, "events": ["webhook.*"]}
    mine, of_partner = make_endpoint(**wants), make_endpoint(**wants, partner_id="umbrella")
    platform = make_endpoint(**wants, partner_id=None)
    for other_owner in ({"tenant_id": "sister"}, {"partner_id": "other"}, {"environment": "test"}):
        make_endpoint(**wants, **other_owner)
    walk.consumer.answer(reply("302 Found", b""), GONE)
    walk.emit(2)
    for event in (*told("webhook.warning"), *told("webhook.disabled")):
        assert heard(event) == {mine.pk, of_partner.pk, platform.pk}
    assert len(told("webhook.disabled")) == len(told("webhook.warning")) == 1
