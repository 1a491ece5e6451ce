"""Run complete retry schedules with a simulated clock."""

import logging
from collections.abc import Callable
from itertools import pairwise
from typing import Any

import pytest

from tests.conformance.consumer import HOST, Consumer
from tests.conformance.driving import attempts, delivery, let_due
from tests.support.actions.builders import make_endpoint
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.net import guard
from webhooks_app.worker import inline

Emit = Callable[..., str]


def test_default_policy_makes_thirteen_attempts(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    consumer.always = reply("500 Oops")
    emit()
    while delivery().state == "pending":
        let_due(clock)
    recorded = attempts()
    waits = [(later.created_at - earlier.created_at).total_seconds() for earlier, later in pairwise(recorded)]
    assert len(waits) == len(PRESETS["standard"].waits) == 12
    for wait, nominal in zip(waits, PRESETS["standard"].waits, strict=True):
        assert 0.9 * nominal <= wait <= 1.1 * nominal + 2
    assert 63 * 3600 < sum(waits) < 78 * 3600
    assert [attempt.number for attempt in recorded] == list(range(1, 14))
    assert [attempt.status for attempt in recorded] == ["failed"] * 12 + ["dead"]
    assert (delivery().state, delivery().last_error, delivery().due_at) == ("exhausted", "status_5xx", None)
    assert len(set(waits)) > 6, "there is no jitter"


def test_exhausted_delivery_logs_one_warning_and_stops(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock, caplog: pytest.LogCaptureFixture
):
    consumer.always = reply("500 Oops")
    with caplog.at_level(logging.WARNING):
        emit()
        while delivery().state == "pending":
            let_due(clock)
        clock.advance(days=3)
        inline.run()
        inline.deliver([endpoint.pk])
    (line,) = [record for record in caplog.records if record.name == "webhooks_app.deliveries"]
    assert "ended as exhausted after 13 attempts: status_5xx" in line.getMessage()
    assert len(consumer.requests) == 13
    assert EndpointState.objects.get().enabled, "thirteen failures must not disable the endpoint"


def test_endpoint_can_override_retry_delays(db: None, emit: Emit, consumer: Consumer, clock: Clock):
    make_endpoint(url=consumer.url, policy_overrides={"waits": [5, 50], "jitter": 0})
    consumer.always = reply("500 Oops")
    emit()
    while delivery().state == "pending":
        let_due(clock)
    first, second, third = (attempt.created_at for attempt in attempts())
    assert 5 <= (second - first).total_seconds() < 6
    assert 50 <= (third - second).total_seconds() < 51


@pytest.mark.slow
def test_jitter_spreads_simultaneous_retries(endpoint: Endpoint, emit: Emit, consumer: Consumer):
    consumer.always = reply("500 Oops")
    for _ in range(30):
        emit()
    due_times = [row.due_at.timestamp() for row in Delivery.objects.all() if row.due_at]
    assert max(due_times) - min(due_times) > 3


def test_dns_failures_are_retried(
    endpoint: Endpoint,
    emit: Emit,
    consumer: Consumer,
    clock: Clock,
    product: Callable[..., None],
    monkeypatch: pytest.MonkeyPatch,
):
    """The lookup finds no name, then fails temporarily, and then succeeds."""
    answers: list[Any] = [
        guard.ResolutionError("not_found"),
        guard.ResolutionError("temporary"),
        ("127.0.0.1",),
    ]

    def look_up(host: str, timeout: float) -> tuple[str, ...]:
        assert host == HOST
        result = answers.pop(0)
        if isinstance(result, Exception):
            raise result
        return result

    monkeypatch.setattr(guard, "look_up", look_up)
    product(STATIC_HOSTS={})
    emit()
    let_due(clock)
    let_due(clock)
    errors = [(attempt.error, attempt.detail) for attempt in attempts()]
    assert errors == [("dns", "not_found"), ("dns", "temporary"), ("", "")]
    assert (delivery().state, len(consumer.requests)) == ("delivered", 1)


def test_overdue_delivery_is_sent_after_worker_downtime(
    endpoint: Endpoint, emit: Emit, consumer: Consumer, clock: Clock
):
    """A delivery that is hours overdue is signed with the current time."""
    consumer.answer(reply("500 Oops"))
    emit()
    clock.advance(hours=5)
    inline.run()
    first, second = consumer.requests
    age = int(second.headers["webhook-timestamp"]) - int(first.headers["webhook-timestamp"])
    assert 5 * 3600 - 5 < age < 5 * 3600 + 60
    assert delivery().state == "delivered"
