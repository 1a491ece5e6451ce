"""The effect of Retry-After on a delivery and on the endpoint's other deliveries."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts, delivery, let_due, now
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.worker import inline

pytestmark = pytest.mark.once

Emit = Callable[..., str]
SCHEDULE = (27, 33)
DAY = 86_400
DATES = {
    "fixdate": "%a, %d %b %Y %H:%M:%S GMT",
    "rfc850": "%A, %d-%b-%y %H:%M:%S GMT",
    "asctime": "%a %b %e %H:%M:%S %Y",
}


def busy(status: int, value: str | bytes) -> bytes:
    """Return a response with these exact bytes as its Retry-After header."""
    raw = value.encode() if isinstance(value, str) else value
    return reply(f"{status} Busy", b"", "Retry-After: @").replace(b"@", raw)


def wait() -> float:
    """Return the seconds from the last attempt until the next."""
    due_at = delivery().due_at
    assert due_at is not None
    assert attempts()[-1].next_attempt_at == due_at
    return (due_at - attempts()[-1].created_at).total_seconds()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "value", "minimum", "maximum"),
    [
        (429, "120", 120, 120),
        (503, "120", 120, 120),
        (500, "120", 120, 120),
        (404, "120", 120, 120),
        (302, "120", 120, 120),
        (503, "1", *SCHEDULE),
        (503, "0", *SCHEDULE),
        (429, "-1", *SCHEDULE),
        (429, "1.5", *SCHEDULE),
        (429, "abc", *SCHEDULE),
        (429, "120, 240", *SCHEDULE),
        (429, b"\xff\xfe", *SCHEDULE),
        (429, "9999999999", DAY, DAY),
        (429, "9" * 300, DAY, DAY),
        (429, "9" * 900, *SCHEDULE),
        (503, "Fri, 31 Dec 9999 23:59:59 GMT", DAY, DAY),
        (503, "Thu, 22 Oct 2020 10:02:00 GMT", *SCHEDULE),
        (204, "120", 0, 0),
    ],
    ids=lambda value: str(value)[:20],
)
def test_retry_after_only_extends_delay(
    endpoint: Endpoint,
    emit: Emit,
    consumer: Consumer,
    status: int,
    value: Any,
    minimum: float,
    maximum: float,
):
    """The longer of the two delays applies, up to a day. Invalid values are ignored."""
    consumer.answer(busy(status, value))
    emit()
    if status == 204:
        assert delivery().state == "delivered"
    else:
        assert minimum <= wait() <= maximum
        assert (delivery().state, delivery().step) == ("pending", 1)


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("form", DATES)
def test_a_date_ten_minutes_ahead(endpoint: Endpoint, emit: Emit, consumer: Consumer, form: str):
    """All three HTTP date formats are supported."""
    consumer.answer(busy(429, http_date(now() + timedelta(minutes=10), form)))
    emit()
    assert 598 <= wait() <= 600


def http_date(timestamp: datetime, form: str) -> str:
    """Format a time in one of the three HTTP date formats."""
    return timestamp.strftime(DATES[form])


def test_retry_after_is_exact_to_second(endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock):
    """The retry is sent at the requested time and not earlier."""
    consumer.answer(busy(503, "600"))
    emit()
    clock.advance(seconds=598)
    inline.run()
    assert len(consumer.requests) == 1
    clock.advance(seconds=3)
    inline.run()
    assert (len(consumer.requests), delivery().state) == (2, "delivered")


@pytest.mark.parametrize("status", [429, 503])
def test_busy_receiver_holds_other_deliveries(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock, status: int
):
    """The endpoint's other deliveries wait as well, and use no attempt."""
    consumer.answer(busy(status, "120"))
    emit()
    emit()
    clock.advance(seconds=60)
    emit()
    inline.run()
    assert len(consumer.requests) == 1
    assert sorted(Delivery.objects.values_list("attempts", flat=True)) == [0, 0, 1]
    clock.advance(seconds=61)
    inline.run()
    assert len(consumer.requests) == 4
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}


@pytest.mark.parametrize("status", [500, 404, 302])
def test_other_failures_delay_their_own_message_only(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, status: int
):
    consumer.answer(busy(status, "120"))
    emit()
    emit()
    assert len(consumer.requests) == 2
    assert EndpointState.objects.get().hold_until is None


def test_conflicting_headers_are_ignored(endpoint: Endpoint, emit: Emit, consumer: Consumer):
    consumer.answer(reply("429 Busy", b"", "Retry-After: 120", "retry-after: 240"))
    emit()
    assert SCHEDULE[0] <= wait() <= SCHEDULE[1]


def test_schedule_ends_despite_repeated_retry_after(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    """A receiver that is always busy cannot keep a delivery pending forever."""
    consumer.always = busy(429, "3600")
    emit()
    while delivery().state == "pending":
        let_due(clock)
    assert (delivery().state, len(consumer.requests)) == ("exhausted", 13)
