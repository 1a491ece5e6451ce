"""The `quick` policy, which delivers in order and retries for only a few seconds."""

import pytest

from tests.actions.builders import OPERATOR
from tests.conformance.test_formats import check
from tests.conformance.troubles import Trouble
from tests.conformance.walking import (
    ALONE,
    OK,
    OOPS,
    STATUSES,
    Walk,
    attempts_of,
    busy,
    endings,
    offsets,
    planned,
    states,
    told,
)
from tests.net.servers import reply
from webhooks_app.actions.endpoints.register import register_endpoint

pytestmark = pytest.mark.once

RETRIED = {408, 429, *range(500, 600)}


def test_the_waits_double_from_one_second(walk: Walk):
    """There are five attempts, with delays of 1, 2, 4 and 8 seconds and no jitter."""
    walk.subscribe("quick")
    walk.consumer.always = OOPS
    (delivery,) = walk.emit()
    attempts = walk.play(delivery)
    assert planned(attempts) == [1, 2, 4, 8]
    assert offsets(attempts) == pytest.approx([0, 1, 3, 7, 15], abs=1)
    assert (delivery.state, attempts[-1].status) == ("exhausted", "dead")


def test_schedule_can_be_extended(walk: Walk):
    """An endpoint can list more delays, which here double up to 30 seconds."""
    walk.subscribe("quick", {"waits": [1, 2, 4, 8, 16, 30, 30]})
    walk.consumer.always = OOPS
    assert planned(walk.play(walk.emit()[0])) == [1, 2, 4, 8, 16, 30, 30]


def test_outcome_by_status(walk: Walk):
    """A 2xx succeeds. 408, 429 and 5xx are retried. Other statuses, including redirects, fail permanently."""
    walk.subscribe("quick", ALONE, max_in_flight=1000, ordering="none")
    found = {status: state for status, (state, _) in walk.answers(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(300, 500)) - {408, 410, 429}
    )


def test_410_does_not_disable_endpoint(walk: Walk):
    walk.subscribe("quick")
    walk.consumer.answer(reply("410 Gone", b""))
    assert (walk.emit()[0].state, walk.state.enabled) == ("failed_permanent", True)


@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(walk: Walk, product, monkeypatch: pytest.MonkeyPatch, kind: str):
    endpoint = walk.subscribe("quick")
    getattr(Trouble(endpoint, walk.consumer, product, monkeypatch), kind)()
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error, delivery.step) == ("pending", kind, 1)


def test_blocked_address_fails_permanently(walk: Walk, product):
    walk.subscribe("quick")
    product(ALLOW_NETWORKS=[])
    assert walk.emit()[0].state == "failed_permanent"


@pytest.mark.parametrize("status", [429, 503, 500, 408])
def test_retry_after_extends_delay(walk: Walk, status: int):
    """Retry-After sets the minimum delay, and the attempt uses a step."""
    walk.subscribe("quick")
    walk.consumer.answer(busy(status, "0"), busy(status, "9"), busy(status, "3"), busy(status, "100000"))
    attempts = walk.play(walk.emit()[0])
    assert planned(attempts) == [1, 9, 4, 86_400]


def test_retry_after_is_ignored_on_permanent_failure(walk: Walk):
    walk.subscribe("quick")
    walk.consumer.answer(busy(404, "5"))
    assert walk.emit()[0].state == "failed_permanent"


@pytest.mark.parametrize("directive", ["abort-message", "disable"])
def test_control_header_is_ignored(walk: Walk, directive: str):
    walk.subscribe("quick")
    walk.consumer.answer(reply("500 Oops", b"", f"webhook-delivery: {directive}"))
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error, walk.state.enabled) == ("pending", "status_5xx", True)


def test_events_are_sent_sequentially(walk: Walk):
    """Later events wait behind a failing event without using attempts."""
    endpoint = walk.subscribe("quick")
    assert (endpoint.max_in_flight, endpoint.ordering) == (1, "fifo")
    walk.consumer.answer(OK, OOPS, OOPS)
    first, second, third = walk.emit(3)
    assert states([first, second, third]) == ["delivered", "pending", "pending"]
    walk.play(second)
    third.refresh_from_db()
    assert [len(attempts_of(each)) for each in (first, second, third)] == [1, 3, 1]
    sent = [request.headers["webhook-id"] for request in walk.consumer.requests]
    ids = [each.event.public_id for each in (first, second, third)]
    assert sent == [ids[0], ids[1], ids[1], ids[1], ids[2]]


def test_exhausted_event_unblocks_next_event(walk: Walk, caplog: pytest.LogCaptureFixture):
    """After its last attempt, the event fails with a warning and the next event is sent."""
    walk.subscribe("quick")
    walk.consumer.answer(*[OOPS] * 5)
    first, second = walk.emit(2)
    walk.play(first)
    second.refresh_from_db()
    assert (first.state, second.state, second.attempts) == ("exhausted", "delivered", 1)
    (line,) = endings(caplog.records)
    assert "ended as exhausted after 5 attempts: status_5xx" in line


def test_permanent_failure_unblocks_next_event(walk: Walk):
    walk.subscribe("quick")
    walk.consumer.answer(reply("400 No", b""))
    assert states(walk.emit(2)) == ["failed_permanent", "delivered"]


def test_requests_count_their_attempts_from_one(walk: Walk):
    """Each request includes its attempt number and the endpoint ID."""
    endpoint = walk.subscribe("quick")
    walk.consumer.answer(OOPS, OOPS)
    walk.play(walk.emit()[0])
    heads = [request.headers for request in walk.consumer.requests]
    assert [head["webhook-attempt"] for head in heads] == ["1", "2", "3"]
    assert {head["webhook-endpoint-id"] for head in heads} == {endpoint.public_id}


def test_status_counters(walk: Walk):
    """The status has delivered, retried, failed and dead-lettered counts, and the last error."""
    walk.subscribe("quick")
    walk.consumer.answer(OK, OK, OOPS, reply("404 Nothing", b""))
    walk.emit(2)
    walk.play(walk.emit()[0])
    state = walk.state
    counts = (state.delivered, state.retried, state.failed, state.dead_lettered)
    assert (counts, state.last_error) == ((2, 1, 1, 1), "status_4xx")


def test_failures_never_hold_or_disable_endpoint(walk: Walk):
    walk.subscribe("quick", ordering="none")
    walk.consumer.always = reply("404 Nothing", b"")
    for _ in range(3):
        walk.emit(40)
        walk.wait(hours=30)
    assert (walk.requests, walk.breaker, walk.state.enabled) == (120, "closed", True)
    assert told("webhook.disabled") == told("webhook.warning") == []


def test_default_format_and_signature(walk: Walk):
    """The body is a CloudEvent. A configurable header holds `sha256=` and its HMAC in hex."""
    registration = register_endpoint(
        OPERATOR, tenant_id="acme", url=walk.consumer.url, events=["*"], policy="quick"
    )
    walk.endpoint = registration.endpoint
    walk.emit()
    (request,) = walk.consumer.requests
    check("sha256", registration.endpoint, registration.secret, request)
    assert request.headers["content-type"] == "application/cloudevents+json"
    assert (registration.endpoint.ordering, registration.endpoint.max_in_flight) == ("fifo", 1)
