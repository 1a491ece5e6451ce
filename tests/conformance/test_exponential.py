"""The retry schedule, response handling and circuit breaker of the `exponential` policy."""

import re
from datetime import timedelta
from itertools import pairwise

import pytest

from tests.actions.builders import OPERATOR
from tests.conformance.driving import now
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
    planned,
    states,
    told,
)
from tests.net.servers import reply
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState

DAY = 86_400
WAITS = [30.0 * 2**doubling for doubling in range(13)]
RETRIED = {408, 429, *range(300, 400), *range(500, 600)}


def test_delays_double_for_three_days(walk: Walk):
    """Delays start at 30 seconds and double. Retries stop three days after the event was recorded."""
    walk.subscribe("exponential", {"jitter_kind": "none"})
    walk.consumer.always = OOPS
    (delivery,) = walk.emit()
    attempts = walk.play(delivery)
    assert planned(attempts)[:-1] == WAITS
    assert len(attempts) == 15
    assert 3 * DAY - 120 < (attempts[-1].created_at - delivery.created_at).total_seconds() < 3 * DAY
    assert (delivery.state, delivery.last_error, attempts[-1].status) == ("exhausted", "status_5xx", "dead")


def test_jitter_is_thirty_percent(walk: Walk):
    """Each delay is multiplied by a random factor from 0.7 to 1.3."""
    walk.subscribe("exponential", {"breaker": False})
    walk.consumer.always = OOPS
    several = [planned(attempts_of(each)) for each in walk.emit(20)]
    assert all(21 <= wait <= 39 for (wait,) in several)
    assert max(several)[0] - min(several)[0] > 3
    (delivery,) = walk.emit()
    waits = planned(walk.play(delivery))
    pairs = zip(waits[:-1], WAITS, strict=False)
    assert all(0.7 * nominal <= wait <= 1.3 * nominal for wait, nominal in pairs)
    assert 12 <= len(waits) <= 14


def test_time_before_the_first_attempt_counts(walk: Walk):
    """The three days start when the event is recorded, even if the first attempt is delayed."""
    walk.subscribe("exponential", {"jitter_kind": "none"})
    walk.consumer.always = OOPS
    walk.limit(days=2, hours=23)
    late, too_late = walk.emit(2)
    Delivery.objects.filter(pk=too_late.pk).update(started_at=now() - timedelta(hours=2))
    walk.wait(days=2, hours=23)
    attempts = walk.play(late)
    assert planned(attempts)[:-1] == WAITS[:6]
    assert late.state == "exhausted"
    too_late.refresh_from_db()
    assert (too_late.state, too_late.attempts) == ("window_exceeded", 0)


def test_outcome_by_status(walk: Walk):
    """A 2xx succeeds. Redirects, 408, 429 and 5xx are retried. Any other 4xx fails permanently."""
    walk.subscribe("exponential", ALONE, max_in_flight=1000)
    found = {status: state for status, (state, _) in walk.answers(STATUSES).items()}
    assert {status for status, state in found.items() if state == "delivered"} == set(range(200, 300))
    assert {status for status, state in found.items() if state == "pending"} == RETRIED
    assert {status for status, state in found.items() if state == "failed_permanent"} == (
        set(range(400, 500)) - {408, 410, 429}
    )


def test_410_does_not_disable_endpoint(walk: Walk):
    """A 410 fails the delivery permanently but does not disable the endpoint."""
    walk.subscribe("exponential")
    walk.consumer.answer(reply("410 Gone", b""))
    (delivery,) = walk.emit()
    assert (delivery.state, walk.state.enabled) == ("failed_permanent", True)
    assert told("webhook.disabled") == []


@pytest.mark.parametrize("kind", ["connect", "dns", "tls", "timeout", "reset", "invalid_response"])
def test_network_errors_are_retried(walk: Walk, product, monkeypatch: pytest.MonkeyPatch, kind: str):
    """DNS, TLS, connection and read errors and invalid responses are recorded and retried."""
    endpoint = walk.subscribe("exponential")
    getattr(Trouble(endpoint, walk.consumer, product, monkeypatch), kind)()
    (delivery,) = walk.emit()
    (attempt,) = attempts_of(delivery)
    assert (attempt.error, delivery.state, delivery.last_error) == (kind, "pending", kind)


def test_blocked_address_fails_permanently_without_request(walk: Walk, product):
    walk.subscribe("exponential")
    product(ALLOW_NETWORKS=[])
    (delivery,) = walk.emit()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "ssrf_blocked")
    assert walk.requests == 0


@pytest.mark.parametrize("status", [429, 503, 500, 408, 302])
def test_retry_after_extends_delay(walk: Walk, status: int):
    """Retry-After sets the minimum delay on any failed response, and the attempt uses a step."""
    walk.subscribe("exponential", {"jitter_kind": "none"})
    walk.consumer.answer(busy(status, "10"), busy(status, "500"), busy(status, str(2 * DAY)), OOPS)
    assert planned(walk.play(walk.emit()[0])) == [30, 500, 2 * DAY, 240]


def test_retry_after_is_limited_by_window(walk: Walk):
    """A Retry-After beyond the three days schedules a last attempt just before the deadline."""
    walk.subscribe("exponential", {"waits": [30, 30], "jitter_kind": "none"})
    walk.consumer.answer(busy(503, "259300"), busy(503, "600"))
    (delivery,) = walk.emit()
    assert planned(walk.play(delivery)) == pytest.approx([3 * DAY - 60], abs=1)
    assert (delivery.state, delivery.attempts) == ("window_exceeded", 2)


def test_permanent_failure_logs_warning(walk: Walk, caplog: pytest.LogCaptureFixture):
    """The warning includes the attempt number, the error and the age, but not the URL's query."""
    walk.subscribe("exponential", {"waits": [30]}, url=f"{walk.consumer.url}?token=S3CRET")
    walk.consumer.answer(OOPS, busy(503, "0"))
    (delivery,) = walk.emit()
    walk.play(delivery)
    (line,) = endings(caplog.records)
    age = re.search(r"ended as exhausted after 2 attempts: status_5xx \(event is (\d+) s old\)", line)
    assert age
    assert 20 <= int(age[1]) <= 45
    assert "S3CRET" not in caplog.text


def test_every_attempt_is_recorded(walk: Walk):
    """Each record has the number, status, headers, start of the body and error code."""
    walk.subscribe("exponential")
    walk.consumer.answer(reply("503 Busy", b"b" * 9000, "X-Why: tired"), reply("200 OK", b"thanks"))
    (delivery,) = walk.emit()
    failed, good = walk.play(delivery)
    assert (failed.number, failed.http_status, failed.error) == (1, 503, "status_5xx")
    assert ["X-Why", "tired"] in failed.reply_headers
    assert len(bytes(failed.reply_body)) == 8192
    assert (good.number, good.http_status, good.error, bytes(good.reply_body)) == (2, 200, "", b"thanks")


def test_each_attempt_has_an_id_of_its_own(walk: Walk):
    """A retry keeps the message ID, has a new attempt ID, and includes the endpoint ID."""
    endpoint = walk.subscribe("exponential")
    walk.consumer.answer(OOPS)
    walk.play(walk.emit()[0])
    first, second = (request.headers for request in walk.consumer.requests)
    assert first["webhook-id"] == second["webhook-id"]
    assert first["webhook-delivery-id"] != second["webhook-delivery-id"]
    assert first["webhook-endpoint-id"] == second["webhook-endpoint-id"] == endpoint.public_id


def test_each_attempt_uses_current_url(walk: Walk):
    """After a URL change, past attempts keep their recorded URL and the next one uses the new URL."""
    endpoint = walk.subscribe("exponential")
    walk.consumer.answer(OOPS)
    (delivery,) = walk.emit()
    moved = {"url": walk.consumer.url + "/new", "retarget_pending": True}
    walk.act(lambda: update_endpoint(OPERATOR, Endpoint.objects.get(pk=endpoint.pk), moved))
    first, second = walk.play(delivery)
    assert (first.url, second.url) == (walk.consumer.url, walk.consumer.url + "/new")


def test_only_success_updates_secret_last_used_time(walk: Walk):
    endpoint = walk.subscribe("exponential")
    walk.consumer.answer(OOPS)
    (delivery,) = walk.emit()
    assert endpoint.secrets.get().last_used_at is None
    walk.play(delivery)
    assert endpoint.secrets.get().last_used_at is not None


def open_breaker(walk: Walk) -> list[Delivery]:
    """Return thirty deliveries that have failed in a row and are not due again soon."""
    walk.subscribe("exponential", {"waits": [86_000], "jitter": 0.0})
    walk.consumer.always = OOPS
    failed = walk.emit(29)
    assert walk.breaker == "closed"
    failed += walk.emit(1)
    assert walk.breaker == "open"
    return failed


def test_thirty_consecutive_failures_open_breaker(walk: Walk):
    """While the breaker is open, deliveries wait without using attempts."""
    open_breaker(walk)
    held = walk.emit(3)
    for _ in range(5):
        walk.wait(seconds=11)
    assert walk.requests == 30
    assert [(each.state, each.attempts) for each in held] == [("pending", 0)] * 3


def test_breaker_probes_at_most_once_a_minute(walk: Walk):
    """Probes are sent one at a time, at least a minute apart, starting with the oldest delivery."""
    open_breaker(walk)
    held = walk.emit(3)
    for _ in range(60):
        walk.wait(seconds=10)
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


def test_breaker_closes_after_two_probes_and_one_delivery(walk: Walk):
    """Regular deliveries resume after two successful probes, and one more success closes the breaker."""
    open_breaker(walk)
    held = walk.emit(6)
    walk.consumer.always = OK
    walk.wait(seconds=61)
    assert (walk.breaker, states(held)) == ("open", ["delivered"] + ["pending"] * 5)
    walk.wait(seconds=61)
    assert (walk.breaker, walk.state.consecutive_failures) == ("closed", 0)
    assert states(held) == ["delivered"] * 6
    kinds = ("webhook.breaker_opened", "webhook.breaker_half_opened", "webhook.breaker_closed")
    assert audited(*kinds) == [(kind, "status_5xx") for kind in kinds]


def test_half_open_waits_for_a_live_delivery(walk: Walk):
    """Pings can make the breaker half-open, but only a regular delivery closes it."""
    open_breaker(walk)
    walk.consumer.always = OK
    walk.wait(seconds=61)
    walk.wait(seconds=61)
    walk.wait(seconds=61)
    assert (walk.breaker, walk.requests) == ("half_open", 32)
    walk.emit()
    assert walk.breaker == "closed"


def test_failed_delivery_reopens_half_open_breaker(walk: Walk):
    """The delivery that reopens the breaker uses an attempt."""
    open_breaker(walk)
    walk.consumer.always = OK
    walk.wait(seconds=61)
    walk.wait(seconds=61)
    assert walk.breaker == "half_open"
    walk.consumer.always = OOPS
    (failed,) = walk.emit()
    assert (walk.breaker, failed.step, failed.attempts) == ("open", 1, 1)
    walk.wait(seconds=58)
    assert walk.requests == 33


def test_failed_probe_resets_success_count(walk: Walk):
    """The two successful probes must be consecutive."""
    open_breaker(walk)
    walk.consumer.answer(OK, OOPS, OK, OK)
    for expected in ("open", "open", "open", "half_open"):
        walk.wait(seconds=61)
        assert walk.breaker == expected


def test_test_delivery_does_not_affect_breaker(walk: Walk):
    """A test delivery does not change the breaker's state or the time of the next probe."""
    endpoint = open_breaker(walk)[0].endpoint
    before = EndpointState.objects.values().get()
    walk.consumer.answer(OK, OOPS, OK)
    for _ in range(3):
        walk.act(lambda: send_test(OPERATOR, endpoint))
    assert {**EndpointState.objects.values().get(), "tested_at": None} == before


def test_endpoint_is_never_disabled_automatically(walk: Walk):
    open_breaker(walk)
    for _ in range(40):
        walk.wait(hours=6)
    assert (walk.state.enabled, walk.state.warnings, walk.breaker) == (True, 0, "open")
    walk.consumer.always = OK
    walk.wait(seconds=61)
    walk.wait(seconds=61)
    assert states(walk.emit()) == ["delivered"]
