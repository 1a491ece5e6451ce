"""The `quick` policy, which delivers in order and retries for only a few seconds."""

import pytest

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
    get_failure_log_lines,
    get_operational_events,
    get_retry_delays,
    offsets,
    states,
)
from tests.support.actions.builders import OPERATOR
from tests.support.net.servers import reply
from webhooks_app.actions.endpoints.register import register_endpoint

pytestmark = pytest.mark.once

RETRIED = {408, 429, *range(500, 600)}


def test_the_waits_double_from_one_second(simulation: Simulation):
    """There are five attempts, with delays of 1, 2, 4 and 8 seconds and no jitter."""
    simulation.subscribe("quick")
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    attempts = simulation.run_schedule(delivery)
    assert get_retry_delays(attempts) == [1, 2, 4, 8]
    assert offsets(attempts) == pytest.approx([0, 1, 3, 7, 15], abs=1)
    assert (delivery.state, attempts[-1].status) == ("exhausted", "dead")


def test_schedule_can_be_extended(simulation: Simulation):
    """An endpoint can list more delays, which here double up to 30 seconds."""
    simulation.subscribe("quick", {"waits": [1, 2, 4, 8, 16, 30, 30]})
    simulation.consumer.always = SERVER_ERROR
    assert get_retry_delays(simulation.run_schedule(simulation.emit()[0])) == [1, 2, 4, 8, 16, 30, 30]


@pytest.mark.slow
def test_outcome_by_status(simulation: Simulation):
    """A 2xx succeeds. 408, 429 and 5xx are retried. Other statuses, including redirects, fail permanently."""
    simulation.subscribe("quick", STATELESS_OVERRIDES, max_in_flight=1000, ordering="none")
    found = {status: state for status, (state, _) in simulation.send_for_statuses(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(300, 500)) - {408, 410, 429}
    )


def test_410_does_not_disable_endpoint(simulation: Simulation):
    simulation.subscribe("quick")
    simulation.consumer.answer(reply("410 Gone", b""))
    assert (simulation.emit()[0].state, simulation.state.enabled) == ("failed_permanent", True)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(
    simulation: Simulation, product, monkeypatch: pytest.MonkeyPatch, kind: str
):
    endpoint = simulation.subscribe("quick")
    getattr(FailureTrigger(endpoint, simulation.consumer, product, monkeypatch), kind)()
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error, delivery.step) == ("pending", kind, 1)


def test_blocked_address_fails_permanently(simulation: Simulation, product):
    simulation.subscribe("quick")
    product(ALLOW_NETWORKS=[])
    assert simulation.emit()[0].state == "failed_permanent"


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503, 500, 408])
def test_retry_after_extends_delay(simulation: Simulation, status: int):
    """Retry-After sets the minimum delay, and the attempt uses a step."""
    simulation.subscribe("quick")
    simulation.consumer.answer(
        busy(status, "0"), busy(status, "9"), busy(status, "3"), busy(status, "100000")
    )
    attempts = simulation.run_schedule(simulation.emit()[0])
    assert get_retry_delays(attempts) == [1, 9, 4, 86_400]


def test_retry_after_is_ignored_on_permanent_failure(simulation: Simulation):
    simulation.subscribe("quick")
    simulation.consumer.answer(busy(404, "5"))
    assert simulation.emit()[0].state == "failed_permanent"


@pytest.mark.parametrize("directive", ["abort-message", "disable"])
def test_control_header_is_ignored(simulation: Simulation, directive: str):
    simulation.subscribe("quick")
    simulation.consumer.answer(reply("500 Oops", b"", f"webhook-delivery: {directive}"))
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error, simulation.state.enabled) == ("pending", "status_5xx", True)


def test_events_are_sent_sequentially(simulation: Simulation):
    """Later events wait behind a failing event without using attempts."""
    endpoint = simulation.subscribe("quick")
    assert (endpoint.max_in_flight, endpoint.ordering) == (1, "fifo")
    simulation.consumer.answer(OK, SERVER_ERROR, SERVER_ERROR)
    first, second, third = simulation.emit(3)
    assert states([first, second, third]) == ["delivered", "pending", "pending"]
    simulation.run_schedule(second)
    third.refresh_from_db()
    assert [len(attempts_of(each)) for each in (first, second, third)] == [1, 3, 1]
    sent = [request.headers["webhook-id"] for request in simulation.consumer.requests]
    ids = [each.event.public_id for each in (first, second, third)]
    assert sent == [ids[0], ids[1], ids[1], ids[1], ids[2]]


def test_exhausted_event_unblocks_next_event(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """After its last attempt, the event fails with a warning and the next event is sent."""
    simulation.subscribe("quick")
    simulation.consumer.answer(*[SERVER_ERROR] * 5)
    first, second = simulation.emit(2)
    simulation.run_schedule(first)
    second.refresh_from_db()
    assert (first.state, second.state, second.attempts) == ("exhausted", "delivered", 1)
    (line,) = get_failure_log_lines(caplog.records)
    assert "ended as exhausted after 5 attempts: status_5xx" in line


def test_permanent_failure_unblocks_next_event(simulation: Simulation):
    simulation.subscribe("quick")
    simulation.consumer.answer(reply("400 No", b""))
    assert states(simulation.emit(2)) == ["failed_permanent", "delivered"]


def test_requests_count_their_attempts_from_one(simulation: Simulation):
    """Each request includes its attempt number and the endpoint ID."""
    endpoint = simulation.subscribe("quick")
    simulation.consumer.answer(SERVER_ERROR, SERVER_ERROR)
    simulation.run_schedule(simulation.emit()[0])
    heads = [request.headers for request in simulation.consumer.requests]
    assert [head["webhook-attempt"] for head in heads] == ["1", "2", "3"]
    assert {head["webhook-endpoint-id"] for head in heads} == {endpoint.public_id}


def test_status_counters(simulation: Simulation):
    """The status has delivered, retried, failed and dead-lettered counts, and the last error."""
    simulation.subscribe("quick")
    simulation.consumer.answer(OK, OK, SERVER_ERROR, reply("404 Nothing", b""))
    simulation.emit(2)
    simulation.run_schedule(simulation.emit()[0])
    state = simulation.state
    counts = (state.delivered, state.retried, state.failed, state.dead_lettered)
    assert (counts, state.last_error) == ((2, 1, 1, 1), "status_4xx")


@pytest.mark.slow
def test_failures_never_hold_or_disable_endpoint(simulation: Simulation):
    simulation.subscribe("quick", ordering="none")
    simulation.consumer.always = reply("404 Nothing", b"")
    for _ in range(3):
        simulation.emit(40)
        simulation.wait(hours=30)
    assert (simulation.requests, simulation.breaker, simulation.state.enabled) == (120, "closed", True)
    assert get_operational_events("webhook.disabled") == get_operational_events("webhook.warning") == []


def test_default_format_and_signature(simulation: Simulation):
    """The body is a CloudEvent. A configurable header holds `sha256=` and its HMAC in hex."""
    registration = register_endpoint(
        OPERATOR, {"tenant_id": "acme", "url": simulation.consumer.url, "events": ["*"], "policy": "quick"}
    )
    simulation.endpoint = registration.endpoint
    simulation.emit()
    (request,) = simulation.consumer.requests
    check("sha256", registration.endpoint, registration.secret, request)
    assert request.headers["content-type"] == "application/cloudevents+json"
    assert (registration.endpoint.ordering, registration.endpoint.max_in_flight) == ("fifo", 1)
