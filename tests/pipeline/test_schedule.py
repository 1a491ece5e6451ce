"""Retry scheduling: backoff, jitter, Retry-After, endpoint holds and exhausted retries."""

import logging
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest
from django.utils import timezone

from webhooks_app.core.policies import STANDARD
from webhooks_app.db import transactions as path_clock
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.signals import delivery_ended
from webhooks_app.worker import inline

from .conftest import Clock
from .driving import ALIAS, attempt, attempts_of, check_invariants, claim, run_pipeline, waiting
from .factories import EndpointFactory, emit_for
from .receiver import TIMEOUT, Receiver, headers_of, reply

pytestmark = pytest.mark.django_db


def advance_to_due(clock: Clock) -> None:
    wait = Delivery.objects.get().due_at - path_clock.db_now(ALIAS)
    clock.advance(seconds=wait.total_seconds() + 0.01)


def wait_of(delivery: Delivery) -> float:
    """Return the seconds between the last attempt and the next."""
    delivery.refresh_from_db()
    last = attempts_of(delivery)[-1]
    assert last.next_attempt_at == delivery.due_at
    return (delivery.due_at - last.created_at).total_seconds()


def test_standard_policy_follows_documented_schedule(
    receiver: Receiver, clock: Clock, caplog: pytest.LogCaptureFixture
):
    """After thirteen attempts in about three days, the delivery fails permanently and is reported once."""
    ended = []

    def listen(**values: object) -> None:
        ended.append((values["state"], values["error"], values["attempts"]))

    delivery_ended.connect(listen)
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500))
    caplog.set_level(logging.WARNING, "webhooks_app")
    run_pipeline()
    for step, nominal in enumerate(STANDARD.waits, 1):
        delivery.refresh_from_db()
        assert (delivery.state, delivery.attempts, delivery.step) == ("pending", step, step)
        assert delivery.last_error == "status_5xx"
        assert nominal * 0.9 - 0.5 <= wait_of(delivery) <= nominal * 1.1 + 0.5
        inline.deliver([endpoint.pk])
        assert len(receiver.requests) == step
        assert not caplog.records
        advance_to_due(clock)
        inline.deliver([endpoint.pk])
        assert len(receiver.requests) == step + 1
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts, delivery.due_at) == ("exhausted", 13, None)
    assert delivery.finished_at is not None
    assert [row.status for row in attempts_of(delivery)] == ["failed"] * 12 + ["dead"]
    assert [headers_of(request)["webhook-attempt"] for request in receiver.requests] == [
        str(number) for number in range(1, 14)
    ]
    total = attempts_of(delivery)[-1].created_at - attempts_of(delivery)[0].created_at
    assert timedelta(hours=64) < total < timedelta(hours=82)
    (line,) = [record.getMessage() for record in caplog.records if "ended as" in record.getMessage()]
    assert "exhausted after 13 attempts: status_5xx" in line
    assert endpoint.url not in caplog.text
    assert ended == [("exhausted", "status_5xx", 13)]
    clock.advance(days=1)
    run_pipeline()
    assert len(receiver.requests) == 13
    check_invariants()
    delivery_ended.disconnect(listen)


def test_retry_delays_have_jitter(receiver: Receiver):
    endpoint = EndpointFactory(state__window=100, state__last_success_at=timezone.now())
    deliveries = waiting(endpoint, 100)
    Delivery.objects.update(step=4)
    receiver.always(endpoint, TIMEOUT)
    inline.deliver([endpoint.pk])
    waits = sorted(wait_of(delivery) for delivery in deliveries)
    nominal = STANDARD.waits[4]
    assert nominal * 0.9 - 1 <= waits[0] < nominal * 0.95
    assert nominal * 1.05 < waits[-1] <= nominal * 1.1 + 1
    assert len({round(wait) for wait in waits}) > 50


def test_success_ends_delivery_without_warning(receiver: Receiver, caplog: pytest.LogCaptureFixture):
    ended = []

    def listen(**values: object) -> None:
        ended.append(values)

    delivery_ended.connect(listen)
    waiting(EndpointFactory())
    run_pipeline()
    delivery_ended.disconnect(listen)
    assert not ended
    assert not [line for line in caplog.messages if "ended as" in line]


def test_success_after_failures_ends_delivery(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.script(endpoint, TIMEOUT, reply(503), reply(204))
    for _ in range(3):
        run_pipeline()
        clock.advance(minutes=5)
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts, delivery.last_error) == ("delivered", 3, "")
    assert delivery.first_delivered_at is not None
    assert [row.error for row in attempts_of(delivery)] == ["timeout", "status_5xx", ""]
    check_invariants()


@pytest.mark.parametrize("status", [200, 201, 202, 204, 206, 226, 299])
def test_every_2xx_is_success(status: int, receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(status))
    run_pipeline()
    delivery.refresh_from_db()
    assert delivery.state == "delivered"


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (302, "redirect"),
        (304, "redirect"),
        (400, "status_4xx"),
        (401, "status_4xx"),
        (404, "status_4xx"),
        (418, "status_4xx"),
        (429, "status_4xx"),
        (500, "status_5xx"),
        (599, "status_5xx"),
        (101, "invalid_response"),
        (600, "invalid_response"),
    ],
)
def test_every_failure_status_except_410_is_retried(status: int, error: str, receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(status))
    run_pipeline()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error, delivery.step) == ("pending", error, 1)


def retry_after(value: str | int) -> str:
    """Return a header value. A number becomes the date that many seconds from now."""
    if isinstance(value, str):
        return value
    return format_datetime(datetime.now(UTC) + timedelta(seconds=value), usegmt=True)


@pytest.mark.parametrize(
    ("value", "low", "high"),
    [
        ("120", 119, 121),
        ("5", 26, 34),
        (600, 560, 601),
        (-600, 26, 34),
        ("-1", 26, 34),
        ("1.5", 26, 34),
        ("abc", 26, 34),
        ("9999999999", 86_399, 86_401),
        pytest.param("9" * 400, 26, 34, id="no float"),
        ("Fri, 31 Dec 9999 23:59:59 GMT", 86_399, 86_401),
        ("\ufffd", 26, 34),
    ],
)
def test_retry_after_extends_delay(value: str | int, low: float, high: float, receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.script(endpoint, reply(429, retry_after=retry_after(value)))
    run_pipeline()
    assert low <= wait_of(delivery) <= high


@pytest.mark.parametrize("status", [429, 503])
def test_retry_after_holds_the_endpoints_other_deliveries(status: int, receiver: Receiver, clock: Clock):
    endpoint, other = EndpointFactory(state__window=1), EndpointFactory()
    waiting(endpoint, 3)
    receiver.script(endpoint, reply(status, retry_after="600"))
    attempt(endpoint)
    assert not claim(endpoint).deliveries
    emit_for(endpoint)
    emit_for(other)
    run_pipeline()
    assert (len(receiver.to(endpoint)), len(receiver.to(other))) == (1, 1)
    clock.advance(seconds=590)
    run_pipeline()
    assert len(receiver.to(endpoint)) == 1
    clock.advance(seconds=15)
    run_pipeline()
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    check_invariants()


def test_retry_after_with_other_statuses_does_not_hold_endpoint(receiver: Receiver):
    endpoint = EndpointFactory(state__window=1)
    first, _ = waiting(endpoint, 2)
    receiver.script(endpoint, reply(500, retry_after="600"))
    attempt(endpoint)
    assert wait_of(first) == pytest.approx(600, abs=1)
    attempt(endpoint)
    assert len(receiver.requests) == 2


def test_shorter_hold_does_not_replace_longer_hold(receiver: Receiver):
    endpoint = EndpointFactory()
    waiting(endpoint, 2)
    receiver.script(endpoint, reply(429, retry_after="900"), reply(503, retry_after="20"))
    attempt(endpoint)
    hold = EndpointState.objects.get().hold_until
    assert timedelta(seconds=890) < hold - timezone.now() < timedelta(seconds=901)


def test_retry_is_not_scheduled_after_event_expiry(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint, expires_at=timezone.now() + timedelta(seconds=20))
    receiver.always(endpoint, reply(500))
    run_pipeline()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error, delivery.attempts) == ("expired", "status_5xx", 1)


def test_abort_by_receiver_is_final(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500, webhook_delivery="abort-message"))
    run_pipeline()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error) == ("failed_permanent", "aborted_by_consumer")
    (row,) = attempts_of(delivery)
    assert (row.status, row.error, row.http_status) == ("dead", "aborted_by_consumer", 500)
    assert EndpointState.objects.get().enabled


def test_custom_delays_and_timeouts_are_used(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(
        policy_overrides={"waits": [7, 9], "jitter": 0, "total_timeout": 3, "connect_timeout": 2}
    )
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500))
    for nominal in (7, 9):
        run_pipeline()
        assert wait_of(delivery) == nominal
        clock.advance(seconds=nominal + 0.01)
    run_pipeline()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts) == ("exhausted", 3)
    assert {(each.connect_timeout, each.total_timeout) for each in receiver.requests} == {(2, 3)}


def test_endpoint_with_invalid_stored_overrides_still_delivers(receiver: Receiver):
    endpoint = EndpointFactory(policy="gone", policy_overrides={"waits": "x", "nonsense": 1})
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(500))
    run_pipeline()
    assert 26 <= wait_of(delivery) <= 34
