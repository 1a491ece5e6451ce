"""The retry schedule, response handling and circuit breaker of the `exponential` policy."""

import re
from datetime import timedelta
from itertools import pairwise

import pytest

from tests.conformance.driving import now
from tests.conformance.failures import FailureTrigger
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
    get_retry_delays,
    states,
)
from tests.support.actions.builders import OPERATOR
from tests.support.net.servers import reply
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState

DAY = 86_400
WAITS = [30.0 * 2**doubling for doubling in range(13)]
RETRIED = {408, 429, *range(300, 400), *range(500, 600)}


def test_delays_double_for_three_days(simulation: Simulation):
    """Delays start at 30 seconds and double. Retries stop three days after the event was recorded."""
    simulation.subscribe("exponential", {"jitter_kind": "none"})
    simulation.consumer.always = SERVER_ERROR
    (delivery,) = simulation.emit()
    attempts = simulation.run_schedule(delivery)
    assert get_retry_delays(attempts)[:-1] == WAITS
    assert len(attempts) == 15
    assert 3 * DAY - 120 < (attempts[-1].created_at - delivery.created_at).total_seconds() < 3 * DAY
    assert (delivery.state, delivery.last_error, attempts[-1].status) == ("exhausted", "status_5xx", "dead")


@pytest.mark.slow
def test_jitter_is_thirty_percent(simulation: Simulation):
    """Each delay is multiplied by a random factor from 0.7 to 1.3."""
    simulation.subscribe("exponential", {"breaker": False})
    simulation.consumer.always = SERVER_ERROR
    several = [get_retry_delays(attempts_of(each)) for each in simulation.emit(20)]
    assert all(21 <= wait <= 39 for (wait,) in several)
    assert max(several)[0] - min(several)[0] > 3
    (delivery,) = simulation.emit()
    waits = get_retry_delays(simulation.run_schedule(delivery))
    pairs = zip(waits[:-1], WAITS, strict=False)
    assert all(0.7 * nominal <= wait <= 1.3 * nominal for wait, nominal in pairs)
    assert 12 <= len(waits) <= 14


def test_time_before_the_first_attempt_counts(simulation: Simulation):
    """The three days start when the event is recorded, even if the first attempt is delayed."""
    simulation.subscribe("exponential", {"jitter_kind": "none"})
    simulation.consumer.always = SERVER_ERROR
    simulation.limit(days=2, hours=23)
    late, too_late = simulation.emit(2)
    Delivery.objects.filter(pk=too_late.pk).update(started_at=now() - timedelta(hours=2))
    simulation.wait(days=2, hours=23)
    attempts = simulation.run_schedule(late)
    assert get_retry_delays(attempts)[:-1] == WAITS[:6]
    assert late.state == "exhausted"
    too_late.refresh_from_db()
    assert (too_late.state, too_late.attempts) == ("window_exceeded", 0)


def test_outcome_by_status(simulation: Simulation):
    """A 2xx succeeds. Redirects, 408, 429 and 5xx are retried. Any other 4xx fails permanently."""
    simulation.subscribe("exponential", STATELESS_OVERRIDES, max_in_flight=1000)
    found = {status: state for status, (state, _) in simulation.send_for_statuses(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(400, 500)) - {408, 410, 429}
    )


def test_410_does_not_disable_endpoint(simulation: Simulation):
    """A 410 fails the delivery permanently but does not disable the endpoint."""
    simulation.subscribe("exponential")
    simulation.consumer.answer(reply("410 Gone", b""))
    (delivery,) = simulation.emit()
    assert (delivery.state, simulation.state.enabled) == ("failed_permanent", True)
    assert get_operational_events("webhook.disabled") == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(
    simulation: Simulation, product, monkeypatch: pytest.MonkeyPatch, kind: str
):
    """DNS, TLS, connection and read errors and invalid responses are recorded and retried."""
    endpoint = simulation.subscribe("exponential")
    getattr(FailureTrigger(endpoint, simulation.consumer, product, monkeypatch), kind)()
    (delivery,) = simulation.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, delivery.state, delivery.last_error) == (kind, "pending", kind)


def test_blocked_address_fails_permanently_without_request(simulation: Simulation, product):
    simulation.subscribe("exponential")
    product(ALLOW_NETWORKS=[])
    (delivery,) = simulation.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "ssrf_blocked")
    assert simulation.requests == 0


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503, 500, 408, 302])
def test_retry_after_extends_delay(simulation: Simulation, status: int):
    """Retry-After sets the minimum delay on any failed response, and the attempt uses a step."""
    simulation.subscribe("exponential", {"jitter_kind": "none"})
    simulation.consumer.answer(
        busy(status, "10"), busy(status, "500"), busy(status, str(2 * DAY)), SERVER_ERROR
    )
    assert get_retry_delays(simulation.run_schedule(simulation.emit()[0])) == [30, 500, 2 * DAY, 240]


def test_retry_after_is_limited_by_window(simulation: Simulation):
    """A Retry-After beyond the three days schedules a last attempt just before the deadline."""
    simulation.subscribe("exponential", {"waits": [30, 30], "jitter_kind": "none"})
    simulation.consumer.answer(busy(503, "259300"), busy(503, "600"))
    (delivery,) = simulation.emit()
    assert get_retry_delays(simulation.run_schedule(delivery)) == pytest.approx([3 * DAY - 60], abs=1)
    assert (delivery.state, delivery.attempts) == ("window_exceeded", 2)


def test_permanent_failure_logs_warning(simulation: Simulation, caplog: pytest.LogCaptureFixture):
    """The warning includes the attempt number, the error and the age, but not the URL's query."""
    simulation.subscribe("exponential", {"waits": [30]}, url=f"{simulation.consumer.url}?token=S3CRET")
    simulation.consumer.answer(SERVER_ERROR, busy(503, "0"))
    (delivery,) = simulation.emit()
    simulation.run_schedule(delivery)
    (line,) = get_failure_log_lines(caplog.records)
    age = re.search(r"ended as exhausted after 2 attempts: status_5xx \(event is (\d+) s old\)", line)
    assert age
    assert 20 <= int(age[1]) <= 45
    assert "S3CRET" not in caplog.text


def test_every_attempt_is_recorded(simulation: Simulation):
    """Each record has the number, status, headers, start of the body and error code."""
    simulation.subscribe("exponential")
    simulation.consumer.answer(reply("503 Busy", b"b" * 9000, "X-Why: tired"), reply("200 OK", b"thanks"))
    (delivery,) = simulation.emit()
    failed, good = simulation.run_schedule(delivery)
    assert (failed.number, failed.http_status, failed.error) == (1, 503, "status_5xx")
    assert ["X-Why", "tired"] in failed.reply_headers
    assert len(bytes(failed.reply_body)) == 8192
    assert (good.number, good.http_status, good.error, bytes(good.reply_body)) == (2, 200, "", b"thanks")


def test_each_attempt_has_an_id_of_its_own(simulation: Simulation):
    """A retry keeps the message ID, has a new attempt ID, and includes the endpoint ID."""
    endpoint = simulation.subscribe("exponential")
    simulation.consumer.answer(SERVER_ERROR)
    simulation.run_schedule(simulation.emit()[0])
    first, second = (request.headers for request in simulation.consumer.requests)
    assert first["webhook-id"] == second["webhook-id"]
    assert first["webhook-delivery-id"] != second["webhook-delivery-id"]
    assert first["webhook-endpoint-id"] == second["webhook-endpoint-id"] == endpoint.public_id


def test_each_attempt_uses_current_url(simulation: Simulation):
    """After a URL change, past attempts keep their recorded URL and the next one uses the new URL."""
    endpoint = simulation.subscribe("exponential")
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    moved = {"url": simulation.consumer.url + "/new", "retarget_pending": True}
    simulation.act(lambda: update_endpoint(OPERATOR, Endpoint.objects.get(pk=endpoint.pk), moved))
    first, second = simulation.run_schedule(delivery)
    assert (first.url, second.url) == (simulation.consumer.url, simulation.consumer.url + "/new")


def test_only_success_updates_secret_last_used_time(simulation: Simulation):
    endpoint = simulation.subscribe("exponential")
    simulation.consumer.answer(SERVER_ERROR)
    (delivery,) = simulation.emit()
    assert endpoint.secrets.get().last_used_at is None
    simulation.run_schedule(delivery)
    assert endpoint.secrets.get().last_used_at is not None


def open_breaker(simulation: Simulation) -> list[Delivery]:
    """Return thirty deliveries that have failed in a row and are not due again soon."""
    simulation.subscribe("exponential", {"waits": [86_000], "jitter": 0.0})
    simulation.consumer.always = SERVER_ERROR
    failed = simulation.emit(29)
    assert simulation.breaker == "closed"
    failed += simulation.emit(1)
    assert simulation.breaker == "open"
    return failed


def test_thirty_consecutive_failures_open_breaker(simulation: Simulation):
    """While the breaker is open, deliveries wait without using attempts."""
    open_breaker(simulation)
    held = simulation.emit(3)
    for _ in range(5):
        simulation.wait(seconds=11)
    assert simulation.requests == 30
    assert [(each.state, each.attempts) for each in held] == [("pending", 0)] * 3


@pytest.mark.slow
def test_breaker_probes_at_most_once_a_minute(simulation: Simulation):
    """Probes are sent one at a time, at least a minute apart, starting with the oldest delivery."""
    open_breaker(simulation)
    held = simulation.emit(3)
    for _ in range(60):
        simulation.wait(seconds=10)
    probes = list(Attempt.objects.filter(trigger="probe").order_by("created_at"))
    probed_ids = [each.delivery_id for each in probes]
    assert probed_ids[:3] == [each.pk for each in held]
    # A delivery that failed as a probe is delayed, so a ping is sent instead.
    assert None in probed_ids[3:5]
    assert held[0].pk in probed_ids[3:]
    assert 8 <= len(probes) <= 10
    gaps = [b.created_at - a.created_at for a, b in pairwise(probes)]
    assert min(gaps) >= timedelta(seconds=60)
    assert set(Delivery.objects.filter(pk__in=[each.pk for each in held]).values_list("state", "step")) == {
        ("pending", 0)
    }


def test_breaker_closes_after_two_probes_and_one_delivery(simulation: Simulation):
    """Regular deliveries resume after two successful probes, and one more success closes the breaker."""
    open_breaker(simulation)
    held = simulation.emit(6)
    simulation.consumer.always = OK
    simulation.wait(seconds=61)
    assert (simulation.breaker, states(held)) == ("open", ["delivered"] + ["pending"] * 5)
    simulation.wait(seconds=61)
    assert (simulation.breaker, simulation.state.consecutive_failures) == ("closed", 0)
    assert states(held) == ["delivered"] * 6
    kinds = ("webhook.breaker_opened", "webhook.breaker_half_opened", "webhook.breaker_closed")
    assert get_audit_reasons(*kinds) == [(kind, "status_5xx") for kind in kinds]


def test_half_open_waits_for_a_live_delivery(simulation: Simulation):
    """Pings can make the breaker half-open, but only a regular delivery closes it."""
    open_breaker(simulation)
    simulation.consumer.always = OK
    simulation.wait(seconds=61)
    simulation.wait(seconds=61)
    simulation.wait(seconds=61)
    assert (simulation.breaker, simulation.requests) == ("half_open", 32)
    simulation.emit()
    assert simulation.breaker == "closed"


def test_failed_delivery_reopens_half_open_breaker(simulation: Simulation):
    """The delivery that reopens the breaker uses an attempt."""
    open_breaker(simulation)
    simulation.consumer.always = OK
    simulation.wait(seconds=61)
    simulation.wait(seconds=61)
    assert simulation.breaker == "half_open"
    simulation.consumer.always = SERVER_ERROR
    (failed,) = simulation.emit()
    assert (simulation.breaker, failed.step, failed.attempts) == ("open", 1, 1)
    simulation.wait(seconds=58)
    assert simulation.requests == 33


def test_failed_probe_resets_success_count(simulation: Simulation):
    """The two successful probes must be consecutive."""
    open_breaker(simulation)
    simulation.consumer.answer(OK, SERVER_ERROR, OK, OK)
    for expected in ("open", "open", "open", "half_open"):
        simulation.wait(seconds=61)
        assert simulation.breaker == expected


def test_test_delivery_does_not_affect_breaker(simulation: Simulation):
    """A test delivery does not change the breaker's state or the time of the next probe."""
    endpoint = open_breaker(simulation)[0].endpoint
    before = EndpointState.objects.values().get()
    simulation.consumer.answer(OK, SERVER_ERROR, OK)
    for _ in range(3):
        simulation.act(lambda: send_test(OPERATOR, endpoint))
    assert {**EndpointState.objects.values().get(), "tested_at": None, "test_failed_at": None} == before


@pytest.mark.slow
def test_endpoint_is_never_disabled_automatically(simulation: Simulation):
    open_breaker(simulation)
    for _ in range(40):
        simulation.wait(hours=6)
    assert (simulation.state.enabled, simulation.state.warnings, simulation.breaker) == (True, 0, "open")
    simulation.consumer.always = OK
    simulation.wait(seconds=61)
    simulation.wait(seconds=61)
    assert states(simulation.emit()) == ["delivered"]
