"""The histogram of the time from an event to its first successful delivery."""

from collections.abc import Callable

import pytest

from tests.support.actions.builders import OPERATOR
from tests.support.ops.scraping import scrape
from tests.support.pipeline.driving import committed, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.deliveries.attempt import resend
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.monitoring.service_level import parse_event_classes
from webhooks_app.models import Statistic

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("receiver")]

NAME = "webhook_delivery_latency_seconds"


def get_counts(event_class: str = "other") -> list[float]:
    samples = scrape()
    return [samples[f"{NAME}_count{{{event_class}}}{{{each}}}"] for each in ("succeeded", "failed")]


def test_latency_includes_queueing_and_retries_and_survives_pruning(receiver: Receiver, clock: Clock):
    EndpointFactory(tenant_id="acme")
    receiver.script(EndpointFactory(tenant_id="acme"), reply(500))
    emit_for("acme")
    for minutes in (3, 20):
        clock.advance(minutes=minutes)
        run_pipeline()
    for _ in range(3):
        samples = scrape()
        assert get_counts() == [1, 1]
        assert [samples[f"{NAME}_bucket{{other}}{{succeeded}}{{{le}}}"] for le in (120.0, 300.0)] == [0, 1]
        assert samples[f"{NAME}_sum{{other}}{{failed}}"] == pytest.approx(23 * 60, abs=60)
        assert samples["webhook_attempts_total{succeeded}"] == 2
        clock.advance(hours=3)
        prune()
    assert not Statistic.latencies.exists()


@pytest.mark.parametrize("values", [{}, {"ordering": "fifo"}, {"policy": "exponential"}])
def test_replays_and_resends_are_not_counted_again(values: dict[str, str], receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(**values)
    clock.advance(seconds=1)
    [delivery] = waiting(endpoint)
    run_pipeline()
    replay(OPERATOR, endpoint, event_ids=[delivery.event.public_id])
    run_pipeline()
    resend(OPERATOR, delivery)
    assert len(receiver.requests) == 3
    assert get_counts() == [1, 0]


@committed
def test_failure_and_recovery_are_counted_by_class(receiver: Receiver, configure: Callable[..., None]):
    configure(EVENT_CLASSES={"mail": ["message.received"], "orders": ["order.*"]})
    endpoint = EndpointFactory()
    receiver.script(endpoint, reply(500, webhook_delivery="abort-message"))
    [event] = emit_for(endpoint)
    run_pipeline()
    assert scrape()["webhook_dead_by_class_total{orders}"] == 1
    replay(OPERATOR, endpoint, event_ids=[event.id])
    run_pipeline()
    assert [get_counts(name) for name in ("orders", "mail", "other")] == [[0, 1], [0, 0], [0, 0]]


@pytest.mark.parametrize("value", [["a"], {"a:b": ["a"]}, {"a": "order.paid"}, {"a": [5]}])
def test_invalid_event_classes_are_rejected(value: object):
    with pytest.raises((TypeError, ValueError), match=r"event type|names"):
        parse_event_classes(value)
