"""A pinned endpoint's delivery waits while the worker does not know the event's version."""

import json
from typing import Any

import pytest

from tests.conformance.consumer import Consumer
from tests.conformance.driving import emit_event
from tests.support.changing_types import CHANGES, OLD, TOTAL, deploy
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app import endpoints
from webhooks_app.core.errors.causes import FixedBy, explain_failure
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, Delivery, EndpointState

pytestmark = pytest.mark.django_db
NEW = CHANGES["raise version"]


@pytest.fixture(autouse=True)
def _old_code(product: Any) -> None:
    product(PULL_ENDPOINTS=True)
    deploy(OLD, product)


@pytest.mark.parametrize("ordering", ["none", "fifo"])
@pytest.mark.parametrize("kind", ["single", "batch", "pull", "filter"])
def test_delivery_waits_for_the_new_code(
    product: Any, consumer: Consumer, clock: Clock, kind: str, ordering: str
):
    options: dict[str, Any] = {"api_version": "latest", "ordering": ordering, "policy": "quick"}
    if kind == "pull":
        endpoint = endpoints.create_pull(["order.*"], "acme", **options)[0]
    else:
        options |= {
            "batch": {"batch": {"max_events": 10, "max_seconds": 1}},
            "filter": {"filter": {"data.total": TOTAL}},
        }.get(kind, {})
        endpoint = endpoints.create(consumer.url, ["order.*"], "acme", **options)[0]
    pulled: list[bytes] = []

    def receive(rounds: int) -> list[Any]:
        for _ in range(rounds):
            clock.advance(minutes=31)
            tick()
            if kind == "pull" and (messages := endpoints.pull(endpoint)):
                pulled.extend(message.body for message in messages)
                endpoints.ack(endpoint, [message.id for message in messages])
        bodies = map(json.loads, pulled or [request.body for request in consumer.requests])
        return [event for body in bodies for event in (body if kind == "batch" else [body])]

    clock.advance(seconds=1)
    deploy(NEW, product)
    new_id = emit_event(NEW.data)
    deploy(OLD, product)
    old_id = emit_event(OLD.data)
    assert [event["id"] for event in receive(8)] == ([] if ordering == "fifo" else [old_id])
    waiting = Delivery.objects.get(event__public_id=new_id)
    assert (waiting.state, waiting.step) == ("pending", 0)
    assert EndpointState.objects.get().consecutive_failures == 0
    [(error, detail)] = set(Attempt.objects.exclude(error="").values_list("error", "detail"))
    cause = explain_failure(AttemptResult(error=error, detail=detail))
    assert (cause.code, cause.fixed_by) == ("unknown_version", FixedBy.SENDER)

    deploy(NEW, product)
    events = receive(2)
    assert [event["id"] for event in events] == ([new_id, old_id] if ordering == "fifo" else [old_id, new_id])
    assert [event["data"] for event in events] == [{"total": TOTAL}] * 2


@pytest.mark.parametrize("case", ["unpinned", "pinned to the new version"])
def test_other_deliveries_do_not_wait(product: Any, consumer: Consumer, case: str):
    deploy(NEW if case == "pinned to the new version" else OLD, product)
    endpoints.create(consumer.url, ["order.*"], "acme", api_version=None if case == "unpinned" else "latest")
    deploy(NEW, product)
    emit_event(NEW.data)
    deploy(OLD, product)
    tick()
    assert [json.loads(request.body)["data"] for request in consumer.requests] == [{"amount": TOTAL}]
