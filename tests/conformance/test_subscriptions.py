"""Subscriptions that are configured through the API deliver only the matching events."""

from collections.abc import Callable
from typing import Any

import pytest
from django.test import Client

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import OPERATOR
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.models import Partner, Tenant

Emit = Callable[..., str]
ALL = ["webhooks:manage", "events:write"]


class Customer:
    """Calls the API with a key and runs the pipeline after each commit."""

    def __init__(self, scope: str, scope_id: str | None, run: Any) -> None:
        key = create_api_key(OPERATOR, scope=scope, scope_id=scope_id, permissions=ALL).key
        self._client, self._run = Client(HTTP_AUTHORIZATION=f"Bearer {key}"), run

    def call(self, method: str, path: str, body: Any) -> Any:
        with self._run(execute=True):
            url, call = f"/webhooks/v1{path}", getattr(self._client, method)
            return call(url, body, content_type="application/json")

    def register(self, url: str, **fields: Any) -> str:
        response = self.call("post", "/webhooks", {"url": url, **fields})
        assert response.status_code == 201, response.content
        return str(response.json()["id"])

    def change(self, webhook: str, **fields: Any) -> None:
        assert self.call("patch", f"/webhooks/{webhook}", fields).status_code == 200


@pytest.fixture
def customer(db: None, django_capture_on_commit_callbacks: Any) -> Callable[..., Customer]:
    """Return a customer factory. acme and birch belong to the partner umbrella. cedar has no partner."""
    umbrella = Partner.objects.create(id="umbrella")
    for name in ("acme", "birch"):
        Tenant.objects.create(id=name, partner=umbrella)
    return lambda scope="tenant", scope_id="acme": Customer(
        scope, scope_id, django_capture_on_commit_callbacks
    )


def received_types(consumer: Consumer) -> list[str]:
    """Return the event types received since the previous call."""
    types = [request.headers["webhook-event-type"] for request in consumer.requests]
    consumer.server.requests.clear()
    return types


def test_an_empty_list_sends_nothing_until_it_is_filled(
    customer: Callable[..., Customer], consumer: Consumer, emit: Emit
):
    acme = customer()
    webhook = acme.register(consumer.url, events=[])
    emit()
    assert received_types(consumer) == []
    acme.change(webhook, events=["order.*"])
    emit(type="order.paid")
    emit(type="orders.paid")
    emit(type="order")
    assert received_types(consumer) == ["order.paid"]
    acme.change(webhook, events=["*"])
    emit(type="anything.else")
    assert received_types(consumer) == ["anything.else"]
    acme.change(webhook, events=[])
    emit()
    assert received_types(consumer) == []


@pytest.mark.parametrize("events", [None, "*", [None], ["*", "order.paid"], ["Örder"], ["a" * 129], [""]])
def test_invalid_event_list_is_rejected(customer: Callable[..., Customer], consumer: Consumer, events: Any):
    response = customer().call("post", "/webhooks", {"url": consumer.url, "events": events})
    assert response.status_code == 400
    assert response.json()["errors"][0]["path"].startswith("events")


@pytest.mark.parametrize(
    ("identities", "expected"),
    [
        (None, ["of.a", "of.b", "of.none"]),
        ([], []),
        (["a"], ["of.a"]),
        (["a", "b", "None"], ["of.a", "of.b"]),
    ],
)
def test_identity_filters(
    customer: Callable[..., Customer], consumer: Consumer, emit: Emit, identities: Any, expected: list[str]
):
    customer().register(consumer.url, events=["*"], identity_ids=identities)
    emit(type="of.a", identity="a")
    emit(type="of.b", identity="b")
    emit(type="of.none", identity=None)
    assert received_types(consumer) == expected


@pytest.mark.parametrize(
    ("scope", "scope_id", "expected"),
    [
        ("tenant", "acme", ["of.acme"]),
        ("partner", "umbrella", ["of.acme", "of.birch"]),
        ("partner", "other", []),
        ("platform", None, ["of.acme", "of.birch", "of.cedar", "of.nobody"]),
    ],
)
def test_scope_receives_only_its_own_events(
    customer: Callable[..., Customer],
    consumer: Consumer,
    emit: Emit,
    scope: str,
    scope_id: str | None,
    expected: list[str],
):
    customer(scope, scope_id).register(consumer.url, events=["*"], platform=scope == "platform")
    for tenant in ("acme", "birch", "cedar", None):
        emit(type=f"of.{tenant or 'nobody'}", tenant=tenant)
    emit(type="of.testing", environment="test")
    assert received_types(consumer) == expected


def test_posted_event_is_delivered_with_signature_and_id(
    customer: Callable[..., Customer], consumer: Consumer
):
    """An event from POST /v1/events is recorded once and delivered once."""
    acme = customer()
    acme.register(consumer.url, events=["*"])
    body = {"type": "order.paid", "data": {"n": 1}, "event_id": "order-7-paid"}
    first, second = (acme.call("post", "/events", body) for _ in range(2))
    assert (first.status_code, second.status_code) == (202, 202)
    assert first.json()["id"] == second.json()["id"]
    assert [request.headers["webhook-id"] for request in consumer.requests] == [first.json()["id"]]
