"""A valid request for every API operation, built from the OpenAPI examples."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest
from django.utils import timezone

from tests.support.api import rows
from webhooks_app.actions.access.portal_links import create_link
from webhooks_app.actions.jobs import backfill
from webhooks_app.api.routes import ROUTES_BY_NAME
from webhooks_app.api.schema import Operation, document
from webhooks_app.api.urls import router
from webhooks_app.api.views import deliveries, events, pull, webhooks
from webhooks_app.models import Endpoint
from webhooks_app.pipeline.emitting.backfills import ReadRows

# These require a key with platform scope.
PLATFORM = {"broadcasts", "subscriptions"}
HOSTS = {"*.test": ["127.0.0.1"], "*.example.com": ["127.0.0.1"]}


def operations() -> Iterator[tuple[str, str, Operation]]:
    """Yield method, path and description of every action of every viewset."""
    for pattern in router.urls:
        path = ROUTES_BY_NAME[pattern.name].removeprefix("v1").replace("<str:id>", "{id}")
        for method, action in pattern.callback.actions.items():
            if method != "head":
                yield method.upper(), path, getattr(pattern.callback.cls, action).operation


@dataclass(frozen=True)
class Call:
    """One request. `path` may contain an ID placeholder."""

    operation: str
    method: str
    path: str
    body: Any = None
    media_type: str = "application/json"

    @property
    def noun(self) -> str:
        return self.path.split("/")[1]


def authenticated_paths() -> dict[str, Any]:
    """Return the paths of the OpenAPI document that require an API key."""
    paths = document()["paths"].items()
    return {path: methods for path, methods in paths if all("security" in each for each in methods.values())}


def calls() -> Iterator[Call]:
    """Yield every operation, once for each media type that it accepts."""
    for path, methods in authenticated_paths().items():
        for method, operation in methods.items():
            route = path.removeprefix("/v1").replace("{name}", "order.paid")
            bodies: Mapping[str, Any] = operation.get("requestBody", {}).get("content", {})
            for kind, media in bodies.items():
                yield Call(operation["operationId"], method.upper(), route, media["example"], kind)
            if not bodies:
                yield Call(operation["operationId"], method.upper(), route)


ALL = list(calls())


def ids_of(endpoint: Endpoint) -> dict[str, str]:
    """Return an ID for each resource type. The objects belong to the endpoint's tenant."""
    about = rows.event(endpoint.tenant_id, occurred_at=timezone.now())
    delivery = rows.delivery(endpoint, about, attempts=1)
    return {
        "webhooks": endpoint.public_id,
        "events": about.public_id,
        "deliveries": delivery.public_id,
        "attempts": rows.attempt(endpoint, delivery).public_id,
        "jobs": rows.job(endpoint).public_id,
        "subscriptions": rows.subscription().public_id,
        "portal-links": create_link(rows.OPERATOR, tenant_id=endpoint.tenant_id).row.public_id,
    }


def offer_backfill(monkeypatch: pytest.MonkeyPatch, event_type: str = "order.created") -> None:
    """Stub a connected model that has one row to count, and none left to send."""
    source = SimpleNamespace(
        label="shop.Order",
        event_type=event_type,
        live_types=[event_type],
        serves=lambda _: True,
        count=lambda *_: 1,
        list_keys=lambda *_: [],
        read=lambda *_: ReadRows(),
    )
    monkeypatch.setattr(backfill, "connections", {"order": SimpleNamespace(backfill=source)})


def call_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stub the operations that send a request, or need an outbox entry, a pull endpoint or a model."""
    offer_backfill(monkeypatch)
    monkeypatch.setattr(events, "cancel_delayed_event", lambda *_: timezone.now())
    monkeypatch.setattr(webhooks, "send_test", lambda _, endpoint, **__: rows.attempt(endpoint))
    monkeypatch.setattr(webhooks, "rotate_token", lambda *_: "whpull_token")
    monkeypatch.setattr(pull, "pull_messages", lambda *_, **__: [])
    for name in ("acknowledge", "report_failures", "extend_deadlines"):
        monkeypatch.setattr(pull, name, lambda *_, **__: [])
    monkeypatch.setattr(deliveries, "resend", lambda _, delivery: rows.attempt(delivery.endpoint))
