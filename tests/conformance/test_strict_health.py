"""The circuit breaker, automatic disabling and health notifications of the `strict` policy."""

import json
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
import standardwebhooks

from tests.conformance.driving import SECRET, now
from tests.conformance.simulation import (
    OK,
    SERVER_ERROR,
    Simulation,
    attempts_of,
    get_audit_reasons,
    get_operational_events,
    get_recipient_ids,
    states,
)
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.net.servers import reply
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


def open_breaker(simulation: Simulation, **values: Any) -> list[Delivery]:
    """Return ten deliveries that have failed in a row and are not due again soon."""
    simulation.subscribe("strict", {"waits": [86_000], "jitter": 0.0}, **values)
    simulation.consumer.always = SERVER_ERROR
    failed = simulation.emit(10)
    assert simulation.breaker == "open"
    return failed


def test_ten_consecutive_failures_open_breaker(simulation: Simulation):
    """A success in between resets the count."""
    simulation.subscribe("strict")
    simulation.consumer.answer(*[SERVER_ERROR] * 9, OK, *[SERVER_ERROR] * 9)
    simulation.emit(19)
    assert (simulation.breaker, simulation.state.consecutive_failures) == ("closed", 9)
    simulation.consumer.answer(SERVER_ERROR)
    simulation.emit()
    assert (simulation.breaker, simulation.state.breaker_error) == ("open", "status_5xx")


@pytest.mark.parametrize("status", ["404 Nothing", "302 Found", "500 Oops", "503 Busy"])
def test_every_kind_of_failure_counts(simulation: Simulation, status: str):
    """Every non-2xx result counts toward the breaker, including permanent failures."""
    simulation.subscribe("strict")
    simulation.consumer.always = reply(status, b"")
    simulation.emit(10)
    assert simulation.breaker == "open"


def test_burst_of_429_responses_counts_once(simulation: Simulation):
    """A burst of 429 responses holds the endpoint. Only ten consecutive bursts open the breaker."""
    simulation.subscribe("strict", {"waits": [86_000], "jitter": 0.0})
    simulation.consumer.always = reply("429 Busy", b"")
    EndpointState.objects.update(window=100)
    simulation.emit(40)
    assert (simulation.breaker, simulation.state.consecutive_failures) == ("closed", 40)
    simulation.wait(seconds=2)
    simulation.emit()
    assert simulation.breaker == "open"


def test_while_open_events_are_held_not_dropped(simulation: Simulation):
    """Held deliveries make no requests and do not advance their retry schedule."""
    open_breaker(simulation)
    before = list(Delivery.objects.order_by("pk").values())
    held = simulation.emit(5)
    simulation.wait(seconds=29)
    assert simulation.requests == 10
    assert [(each.attempts, each.step, each.state) for each in held] == [(0, 0, "pending")] * 5
    assert list(Delivery.objects.order_by("pk").values())[:10] == before


def test_limited_probes_are_sent_after_thirty_seconds(simulation: Simulation):
    """A half-open breaker sends at most three probes, using the oldest held deliveries."""
    open_breaker(simulation)
    held = simulation.emit(5)
    simulation.wait(seconds=31)
    assert simulation.requests == 13
    probes = Attempt.objects.filter(trigger="probe")
    assert {each.delivery_id for each in probes} == {each.pk for each in held[:3]}
    assert simulation.breaker == "open"


def test_failed_probe_does_not_use_attempt(simulation: Simulation):
    """A failed probe is recorded but does not advance the retry schedule."""
    open_breaker(simulation)
    (held,) = simulation.emit()
    simulation.wait(seconds=31)
    held.refresh_from_db()
    (probe,) = attempts_of(held)
    assert (probe.trigger, probe.status, probe.next_attempt_at) == ("probe", "failed", None)
    assert (held.state, held.step, held.attempts) == ("pending", 0, 1)
    assert held.due_at is not None
    assert held.due_at <= now() + timedelta(seconds=61), "it stands back for two rounds at most"


@pytest.mark.parametrize("response", [reply("404 Nothing", b""), reply("500 Oops", b"", ABORT)])
def test_permanent_failure_applies_to_probe(simulation: Simulation, response: bytes):
    """A non-retryable 4xx or an abort fails the delivery even if it was sent as a probe."""
    open_breaker(simulation)
    simulation.consumer.always = response
    (held,) = simulation.emit()
    simulation.wait(seconds=31)
    (probe,) = attempts_of(held)
    assert (states([held]), probe.status) == (["failed_permanent"], "dead")
    simulation.wait(hours=1)
    assert len(attempts_of(held)) == 1


def test_aborted_messages_do_not_affect_health(simulation: Simulation):
    """`abort-message` applies to one message. It neither opens the breaker nor disables the endpoint."""
    simulation.subscribe("strict")
    simulation.consumer.always = reply("500 Oops", b"", ABORT)
    assert set(states(simulation.emit(30))) == {"failed_permanent"}
    assert (simulation.breaker, simulation.state.consecutive_failures) == ("closed", 0)


def test_success_closes_breaker_and_releases_deliveries(simulation: Simulation):
    """Each held event is delivered once."""
    failed = open_breaker(simulation)
    held = simulation.emit(20)
    simulation.wait(seconds=31)
    simulation.consumer.always = OK
    simulation.wait(seconds=31)
    assert (simulation.breaker, simulation.state.consecutive_failures) == ("closed", 0)
    assert states(held) == ["delivered"] * 20
    assert states(failed) == ["pending"] * 10, "their retries are not due yet"
    assert simulation.requests == 10 + 3 + 20


@pytest.mark.slow
@pytest.mark.parametrize("index", [0, 1, 2])
def test_one_success_of_a_round_is_enough(simulation: Simulation, index: int):
    """One successful probe closes the breaker, regardless of the order in which the probes finish."""
    open_breaker(simulation)
    held = simulation.emit(20)
    responses = [reply("404 Nothing", b"")] * 3
    responses[index] = OK
    simulation.consumer.always = OK
    simulation.consumer.answer(*responses)
    simulation.wait(seconds=31)
    assert simulation.breaker == "closed"
    assert sorted(states(held)) == ["delivered"] * 18 + ["failed_permanent"] * 2


def test_failed_probe_reopens_breaker_for_thirty_seconds(simulation: Simulation):
    open_breaker(simulation)
    simulation.emit(4)
    simulation.wait(seconds=31)
    simulation.consumer.always = OK
    simulation.wait(seconds=28)
    assert (simulation.requests, simulation.breaker) == (13, "open")
    simulation.wait(seconds=3)
    assert simulation.breaker == "closed"


def test_idle_endpoint_is_probed_with_signed_ping(simulation: Simulation):
    """If no deliveries are held, the probe is a signed ping event that has no delivery record."""
    endpoint = open_breaker(simulation)[0].endpoint
    simulation.consumer.always = OK
    simulation.wait(seconds=31)
    assert (simulation.breaker, simulation.requests) == ("closed", 11)
    request = simulation.consumer.requests[-1]
    payload = standardwebhooks.Webhook(SECRET).verify(request.body, request.headers)
    assert (payload["type"], payload["data"]) == ("webhook.ping", {"webhook_id": endpoint.public_id})
    ping = Attempt.objects.get(event_type="webhook.ping")
    assert (ping.delivery_id, ping.trigger, ping.status) == (None, "probe", "succeeded")
    assert simulation.state.delivered == 0


def test_changes_are_audited_and_signalled(simulation: Simulation, signalled: list[tuple[str, str]]):
    """Opening and closing are audited and signaled. Probe rounds appear only as attempts."""
    open_breaker(simulation)
    simulation.wait(seconds=31)
    simulation.consumer.always = OK
    simulation.wait(seconds=31)
    kinds = ("webhook.breaker_opened", "webhook.breaker_half_opened", "webhook.breaker_closed")
    opened, _, closed = ((kind, "status_5xx") for kind in kinds)
    assert get_audit_reasons(*kinds) == [opened, closed]
    assert signalled == [
        ("open", "status_5xx"),
        ("closed", "status_5xx"),
        ("recovered", "breaker_closed"),
    ]


def test_recovery_emits_event(simulation: Simulation):
    """`webhook.recovered` is sent when the breaker closes, including to the tenant's other endpoints."""
    open_breaker(simulation)
    other = make_endpoint(url=simulation.consumer.url, events=["webhook.recovered"])
    simulation.consumer.always = OK
    simulation.wait(seconds=31)
    (event,) = get_operational_events("webhook.recovered")
    assert get_recipient_ids(event) == {other.pk}
    assert json.loads(bytes(event.body))["data"]["reason"] == "breaker_closed"


def test_test_delivery_does_not_affect_health(simulation: Simulation):
    """Neither successful nor failed test deliveries affect endpoint health."""
    endpoint = open_breaker(simulation)[0].endpoint
    before = EndpointState.objects.values().get()
    for response in (OK, *[SERVER_ERROR] * 10, GONE):
        simulation.consumer.answer(response)
        simulation.act(lambda: send_test(OPERATOR, endpoint))
    assert {**EndpointState.objects.values().get(), "tested_at": None, "test_failed_at": None} == before
    assert Attempt.objects.filter(trigger="test").count() == 12
    simulation.wait(seconds=29)
    assert simulation.breaker == "open"


def test_expired_delivery_is_not_used_as_probe(simulation: Simulation):
    """The retry window keeps running while the breaker is open. A delivery past it is not used as a probe."""
    open_breaker(simulation)
    late = simulation.emit(expires_at=now() + timedelta(seconds=20))[0]
    simulation.consumer.always = OK
    simulation.wait(seconds=31)
    late.refresh_from_db()
    assert (late.state, late.attempts, simulation.breaker) == ("expired", 0, "closed")


def test_a_breaker_may_be_switched_off(simulation: Simulation):
    """An endpoint can turn off the breaker or change its threshold."""
    simulation.subscribe("strict", {"breaker": False})
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(30)
    assert (simulation.breaker, simulation.requests) == ("closed", 30)
    simulation.subscribe("strict", {"breaker": {"failures": 2}})
    simulation.emit(2)
    assert simulation.breaker == "open"


def fail(simulation: Simulation) -> None:
    """Fail one delivery permanently now."""
    simulation.consumer.always = reply("404 Nothing", b"")
    simulation.emit()


def endpoint_without_breaker(simulation: Simulation, overrides: dict[str, Any] | None = None) -> None:
    """Create an endpoint without a breaker, so that it receives no pings."""
    simulation.subscribe("strict", {"breaker": False, **(overrides or {})})


@pytest.mark.slow
def test_five_days_of_failures_disable_endpoint(simulation: Simulation):
    """This applies even while the circuit breaker is active."""
    simulation.subscribe("strict")
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(10)
    hours = 0.0
    while simulation.state.enabled:
        simulation.wait(hours=3)
        hours += 3
        assert hours < 200
    assert 119 <= hours <= 123
    assert simulation.state.disabled_reason == "failing"
    assert [
        json.loads(bytes(each.body))["data"]["reason"] for each in get_operational_events("webhook.disabled")
    ] == ["failing"]


def test_warning_is_sent_at_72_hours(simulation: Simulation, signalled: list[tuple[str, str]]):
    """The tenant is warned once, 72 hours after the first failure, without waiting for another failure."""
    endpoint_without_breaker(simulation)
    other = make_endpoint(url=simulation.consumer.url, events=["webhook.warning"])
    for hours in (0, 13, 20):
        simulation.wait(hours=hours)
        fail(simulation)
    seen = []
    for hours in (38.9, 0.2, 9, 30):
        simulation.wait(hours=hours)
        seen.append(len(get_operational_events("webhook.warning")))
    assert seen == [0, 1, 1, 1]
    (event,) = get_operational_events("webhook.warning")
    data = json.loads(bytes(event.body))["data"]
    assert (data["reason"], data["progress"], data["failures"]) == ("failing", 0.6, 3)
    assert get_recipient_ids(event) == {other.pk}
    assert signalled == [("warned", "failing")]
    assert len(get_audit_reasons("webhook.warned")) == 1


@pytest.mark.slow
def test_disabled_or_deleted_endpoint_is_not_warned(simulation: Simulation):
    for end in (disable, delete_endpoint):
        endpoint_without_breaker(simulation)
        for hours in (0, 13):
            simulation.wait(hours=hours)
            fail(simulation)
        assert simulation.state.warn_at is not None
        simulation.act(lambda end=end: end(OPERATOR, simulation.endpoint))
        simulation.wait(hours=72)
        assert (get_operational_events("webhook.warning"), simulation.state.warn_at) == ([], None)


def test_sporadic_failures_do_not_start_failure_period(simulation: Simulation):
    """The failure period starts only after several failures within 24 hours."""
    endpoint_without_breaker(simulation)
    for _ in range(8):
        fail(simulation)
        simulation.clock.advance(hours=25)
    assert (simulation.state.enabled, simulation.state.warnings) == (True, 0)


def test_short_burst_does_not_start_failure_period(simulation: Simulation):
    """The first and last failures must be at least 12 hours apart."""
    endpoint_without_breaker(simulation)
    for hours in (0, 4, 7, 110, 4):
        simulation.clock.advance(hours=hours)
        fail(simulation)
    assert simulation.state.enabled
    simulation.clock.advance(hours=8)
    fail(simulation)
    assert simulation.state.enabled, "the present burst is twelve hours old, not five days"


def test_inactivity_does_not_end_failure_period(simulation: Simulation):
    """Only a success ends the period. A failure five days after its start disables the endpoint."""
    endpoint_without_breaker(simulation)
    for hours in (0, 13, 106.9):
        simulation.clock.advance(hours=hours)
        fail(simulation)
    assert simulation.state.enabled
    simulation.clock.advance(hours=0.2)
    fail(simulation)
    assert not simulation.state.enabled


def test_success_resets_failure_period(simulation: Simulation, signalled: list[tuple[str, str]]):
    """A success clears the failure period and the warning, and notifies the warning's recipients."""
    endpoint_without_breaker(simulation)
    for hours in (0, 13, 22, 22, 20):
        simulation.wait(hours=hours)
        fail(simulation)
    assert simulation.state.warnings == 1
    simulation.consumer.always = OK
    simulation.emit()
    assert (
        simulation.state.warnings,
        simulation.state.consecutive_failures,
        simulation.state.failing_from,
    ) == (0, 0, None)
    assert signalled == [("warned", "failing"), ("recovered", "delivered")]
    assert len(get_operational_events("webhook.recovered")) == 1
    simulation.clock.advance(hours=50)
    fail(simulation)
    assert simulation.state.enabled


@pytest.mark.slow
def test_auto_disable_can_be_turned_off(simulation: Simulation):
    """Deliveries then finish according to their retry schedule."""
    endpoint_without_breaker(simulation, {"auto_disable": False, "waits": [5, 40_000]})
    for _ in range(7):
        simulation.consumer.always = SERVER_ERROR
        (delivery,) = simulation.emit()
        simulation.run_schedule(delivery)
        assert delivery.state == "exhausted"
        simulation.clock.advance(hours=12)
    assert (simulation.state.enabled, get_operational_events("webhook.warning")) == (True, [])


@pytest.mark.slow
def test_enabling_resets_health(simulation: Simulation):
    """One failure after enabling does not disable the endpoint, warn or open the breaker."""
    endpoint = open_breaker(simulation)[0].endpoint
    while simulation.state.enabled:
        simulation.wait(hours=6)
    assert len(get_operational_events("webhook.warning")) == 1
    simulation.act(lambda: enable(OPERATOR, endpoint))
    fail(simulation)
    state = simulation.state
    assert (state.enabled, state.breaker, state.consecutive_failures) == (True, "closed", 1)
    assert (state.warnings, len(get_operational_events("webhook.warning"))) == (0, 1)


def test_health_event_recipients(simulation: Simulation):
    """Other tenant, partner and platform endpoints receive the events. The affected endpoint does not."""
    partner = Partner.objects.create(id="umbrella")
    Tenant.objects.create(id="acme", partner=partner)
    Tenant.objects.create(id="sister", partner=partner)
    simulation.subscribe("strict")
    wants = {"url": simulation.consumer.url, "events": ["webhook.*"]}
    mine, of_partner = make_endpoint(**wants), make_endpoint(**wants, partner_id="umbrella")
    platform = make_endpoint(**wants, partner_id=None)
    for other_owner in ({"tenant_id": "sister"}, {"partner_id": "other"}, {"environment": "test"}):
        make_endpoint(**wants, **other_owner)
    simulation.consumer.answer(reply("302 Found", b""), GONE)
    simulation.emit(2)
    for event in (*get_operational_events("webhook.warning"), *get_operational_events("webhook.disabled")):
        assert get_recipient_ids(event) == {mine.pk, of_partner.pk, platform.pk}
    assert (
        len(get_operational_events("webhook.disabled")) == len(get_operational_events("webhook.warning")) == 1
    )
