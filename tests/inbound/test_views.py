"""Receiving views of every style, mounted in a project with login middleware and ATOMIC_REQUESTS."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from typing import Any

import pytest
import standardwebhooks
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import connection, connections
from django.http import Http404, HttpResponse
from django.test import AsyncClient, Client
from django.urls import include, path
from django.utils.decorators import method_decorator
from django.views import View
from rest_framework.decorators import api_view, authentication_classes, permission_classes

from webhooks_app.inbound import WebhookMixin, webhook
from webhooks_app.models import InboundEvent, ReceivedEvent

pytestmark = [pytest.mark.urls(__name__), pytest.mark.django_db]

SECRET = "whsec_" + "QUJD" * 8
BODY = '{"type": "order.paid"}'


def respond(request: Any, **kwargs: Any) -> HttpResponse:
    return HttpResponse(status=204)


@api_view(["POST"])
@authentication_classes([])
@permission_classes([])
def billing(request: Any) -> HttpResponse:
    return respond(request)


@api_view(["POST"])
@authentication_classes([])
@permission_classes([])
def shipping(request: Any) -> HttpResponse:
    return respond(request)


class Billing(View):
    region = "eu"

    def post(self, request: Any) -> HttpResponse:
        return respond(request)


class Shipping(Billing):
    pass


@method_decorator(webhook(SECRET), name="dispatch")
class Decorated(Billing):
    pass


class Inherited(Decorated):
    pass


class Mixed(WebhookMixin, Billing):
    webhook_keys = SECRET


async def create_group(request: Any) -> HttpResponse:
    await Group.objects.acreate(name=request.event["type"])
    if "status" not in request.GET:
        raise Http404
    return HttpResponse(status=int(request.GET["status"]))


async def find_keys(request: Any) -> str:
    return SECRET


class AsyncView(View):
    async def post(self, request: Any) -> HttpResponse:
        return await create_group(request)


class AsyncMixed(WebhookMixin, AsyncView):
    webhook_keys = SECRET


signed = webhook(SECRET)
PAIRS = {
    "api-view": [signed(billing), signed(shipping)],
    "as-view": [signed(Billing.as_view()), signed(Shipping.as_view())],
    "arguments": [signed(Billing.as_view()), signed(Billing.as_view(region="us"))],
    "method-decorator": [Decorated.as_view(), Inherited.as_view()],
    "mixin": [Mixed.as_view(), Mixed.as_view(region="us")],
    "lambda": [signed(lambda request: HttpResponse(status=204)) for _ in range(2)],
    "partial": [signed(partial(respond, region=region)) for region in ("eu", "us")],
    "long-source": [webhook(SECRET, source=first + "x" * 80)(respond) for first in "ab"],
}
ASYNC_VIEWS = {
    "function": signed(create_group),
    "keys": webhook(find_keys)(create_group),
    "class": signed(AsyncView.as_view()),
    "mixin": AsyncMixed.as_view(),
}
urlpatterns = [
    *(path(f"{name}/{index}", view) for name, pair in PAIRS.items() for index, view in enumerate(pair)),
    *(path(f"async/{name}", view) for name, view in ASYNC_VIEWS.items()),
    path("tenant/<tenant>", webhook(lambda request: SECRET)(respond)),
    path("plain/<version>", signed(respond)),
    path("in/", include("webhooks_app.inbound.urls")),
]


@pytest.fixture(autouse=True)
def project(settings: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]
    monkeypatch.setitem(connections.settings["default"], "ATOMIC_REQUESTS", True)


@pytest.fixture(autouse=True)
def stop_executors(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Stop the threads of `async_to_sync()`, which otherwise live as long as a traceback refers to them."""
    with ExitStack() as stack:

        def create(**options: Any) -> ThreadPoolExecutor:
            return stack.enter_context(ThreadPoolExecutor(**options))

        monkeypatch.setattr("asgiref.sync.ThreadPoolExecutor", create)
        yield


def post(url: str, *, body: str = BODY, asgi: bool = False) -> int:
    now = datetime.now(UTC)
    headers = {
        "webhook-id": "evt_1",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": standardwebhooks.Webhook(SECRET).sign("evt_1", now, BODY),
    }
    send = async_to_sync(AsyncClient().post) if asgi else Client(enforce_csrf_checks=True).post
    return send(url, body, content_type="application/json", headers=headers).status_code


@pytest.mark.parametrize("style", [*PAIRS, "tenant"])
def test_each_view_handles_a_shared_event_once(style: str) -> None:
    assert [post(f"/{style}/{index}") for index in (0, 1, 0, 1)] == [204, 204, 200, 200]


def test_view_with_fixed_keys_handles_an_event_once_across_its_urls() -> None:
    assert [post("/plain/v1"), post("/plain/v2")] == [204, 200]
    assert ReceivedEvent.objects.get().source == f"{__name__}.respond"


@pytest.mark.parametrize("asgi", [False, True], ids=["wsgi", "asgi"])
@pytest.mark.parametrize("style", ASYNC_VIEWS)
def test_async_view_shares_the_transaction(style: str, asgi: bool) -> None:
    assert post(f"/async/{style}", body="{}", asgi=asgi) == 401
    assert post(f"/async/{style}?status=503", asgi=asgi) == 503
    assert post(f"/async/{style}", asgi=asgi) == 404
    assert not Group.objects.exists()
    assert [post(f"/async/{style}?status=204", asgi=asgi) for _ in range(2)] == [204, 200]
    assert Group.objects.get().name == "order.paid"


def secrets_outside_transaction(provider: str, tenant: str | None) -> str:
    assert not connection.in_atomic_block
    return SECRET


@pytest.mark.django_db(transaction=True)
def test_provider_view_needs_no_login_and_verifies_outside_a_transaction(settings: Any) -> None:
    settings.WEBHOOKS = {"TESTING": True, "INBOUND_SECRETS": f"{__name__}.secrets_outside_transaction"}
    assert post("/in/standard/") == 200
    assert InboundEvent.objects.get().event_id == "evt_1"
