"""A project's own signature schemes and body formats."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.core.checks import run_checks
from django.test import Client

from tests.conformance.consumer import Consumer
from tests.conformance.driving import attempts, delivery, emit_event, let_due
from tests.support.actions.builders import OPERATOR
from tests.support.api.client import UncheckedApi
from tests.support.manual import find_example
from tests.support.pages.admin import fields_of
from tests.support.pipeline.driving import tick
from tests.support.pipeline.fixtures import Clock
from webhooks_app import create_endpoint, create_portal_link, endpoints
from webhooks_app.actions.access.actor import PERMISSIONS
from webhooks_app.actions.access.api_keys import create_api_key
from webhooks_app.destinations import memory
from webhooks_app.extensions import (
    BodyFormat,
    Content,
    SignatureScheme,
)

pytestmark = pytest.mark.django_db
Emit = Callable[..., str]

SECRET = "our-old-shared-secret"


class Token(SignatureScheme):
    name = "token"

    def sign(self, request, keys):
        return {"X-Token": keys[0].secret}


class Lines(BodyFormat):
    name = "lines"

    def render(self, event, options):
        heading = f"{options.endpoint.metadata['shop']} {event.type}\n"
        return Content(heading.encode() + event.data, "text/plain")


class ShopScheme(Token):
    name = "shop"


class ShopBody(BodyFormat):
    name = "shop"

    def render(self, event, options):
        return Content(event.data)


class Duplicate(Token):
    name = "v1"


SETTINGS = {"SIGNATURE_SCHEMES": [f"{__name__}.Token"], "BODY_FORMATS": [f"{__name__}.Lines"]}


@pytest.fixture
def custom(product: Any, client: Client, consumer: Consumer) -> str:
    product(**SETTINGS)
    options = {"signing": ["token", "v1"], "format": "lines", "secret": SECRET, "metadata": {"shop": "north"}}
    key = create_api_key(OPERATOR, scope="tenant", scope_id="a", permissions=PERMISSIONS).key
    response = client.post(
        "/webhooks/v1/webhooks",
        {"url": consumer.url, "events": ["*"], **options},
        "application/json",
        headers={"Authorization": f"Bearer {key}"},
    )
    assert (response.json()["signing"], response.json()["format"]) == (["token", "v1"], "lines")
    return response.json()["id"]


def test_custom_classes_build_the_request(custom: str, product: Any, consumer: Consumer, emit: Emit):
    product(REDACT={"*": {"email": "drop"}})
    emit({"n": 1, "email": "a@example.com"}, tenant="a")
    (request,) = consumer.requests
    assert request.body == b'north order.paid\n{"n":1}'
    assert (request.headers["x-token"], request.headers["content-type"]) == (SECRET, "text/plain")
    assert SECRET not in attempts()[0].signature
    endpoints.test(custom, forged=True)
    assert consumer.requests[1].headers["x-token"] != SECRET


@pytest.mark.parametrize(
    ("target", "method", "broken"),
    [
        (Token, "sign", lambda self, request, keys: int(keys[0].secret)),
        (Token, "sign", lambda *_: {"X-Token": "a\r\nb"}),
        (Token, "sign", lambda *_: {"Host": "a"}),
        (Token, "sign", lambda *_: {}),
        (Lines, "render", lambda *_: int("a")),
        (Lines, "render", lambda *_: "text"),
    ],
)
def test_failure_is_an_internal_error(
    custom: str,
    consumer: Consumer,
    emit: Emit,
    clock: Clock,
    caplog: Any,
    target: Any,
    method: str,
    broken: Any,
):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(target, method, broken)
        emit(tenant="a")
        assert (attempts()[0].error, endpoints.test(custom).error) == ("internal_error", "internal_error")
    state = endpoints.get(custom).state
    assert (state.consecutive_failures, delivery().step, consumer.requests) == (0, 0, [])
    assert not state.is_unproven
    assert f'"{target.name}" failed' in caplog.text
    assert SECRET not in caplog.text
    let_due(clock)
    assert delivery().state == "delivered"


@pytest.mark.parametrize("setting", SETTINGS)
def test_deliveries_wait_for_a_removed_class(
    custom: str, product: Any, emit: Emit, clock: Clock, setting: str
):
    product(**{setting: []})
    emit(tenant="a")
    assert attempts()[0].error == "internal_error"
    product(**SETTINGS)
    let_due(clock)
    assert delivery().state == "delivered"


@pytest.mark.parametrize(
    ("name", "error"),
    [("Missing", "cannot be loaded"), ("Lines", "not a subclass"), ("Duplicate", "already in use")],
)
def test_system_check_reports_unusable_class(product: Any, name: str, error: str):
    product(SIGNATURE_SCHEMES=[f"{__name__}.{name}"])
    assert [each.id for each in run_checks() if error in each.msg] == ["webhooks_app.E012"]


@pytest.mark.parametrize(("ordering", "expected"), [("none", [b"1", b"3"]), ("fifo", [b"1"])])
@pytest.mark.parametrize("failing", ["sign", "render"])
def test_failure_within_a_broker_batch(
    product: Any, monkeypatch: Any, clock: Clock, failing: str, ordering: Any, expected: list[bytes]
):
    def check(method: str, body: bytes) -> bytes:
        assert (method, body) != (failing, b"2")
        return body

    product(**SETTINGS, DEV_RECEIVERS=True, DESTINATIONS=["memory"])
    monkeypatch.setattr(Token, "sign", lambda self, request, keys: {"X-A": check("sign", request.body).hex()})
    monkeypatch.setattr(
        Lines, "render", lambda self, event, options: Content(check("render", event.data[-2:-1]))
    )
    queue = f"{failing}-{ordering}"
    endpoints.create(
        f"memory://localhost/{queue}",
        ["*"],
        platform=True,
        signing=["token"],
        format="lines",
        ordering=ordering,
    )
    for number in (1, 2, 3):
        emit_event({"n": number})
    for _ in range(4):
        tick()
        clock.ahead += timedelta(seconds=3)
    assert sorted(record.body for record in memory.records_in(queue)) == expected


@pytest.mark.parametrize("interface", ["python", "api", "portal", "admin"])
def test_custom_classes_can_be_the_default(interface, product, consumer, emit, admin_client):
    documented = {}
    exec(find_example("howto/extensions.md", "default_format").source, {"WEBHOOKS": documented})
    product(SIGNATURE_SCHEMES=[f"{__name__}.ShopScheme"], BODY_FORMATS=[f"{__name__}.ShopBody"], **documented)
    assert [message.id for message in run_checks() if message.id.endswith("E009")] == []
    values = {"url": consumer.url, "events": ["*"], "tenant_id": "a"}
    if interface == "python":
        create_endpoint(consumer.url, ["*"], tenant="a")
    elif interface == "api":
        key = create_api_key(OPERATOR, scope="tenant", scope_id="a", permissions=PERMISSIONS).key
        UncheckedApi(key).post("/webhooks", values)
    else:
        client = admin_client if interface == "admin" else Client()
        path = "/admin/webhooks_app/endpoint/add/" if interface == "admin" else "/portal/add/"
        client.get(create_portal_link(tenant="a", permissions=["webhooks:manage"]).url)
        client.post(path, fields_of(client.get(path).text, **values))
    emit({"n": 1}, tenant="a")
    (request,) = consumer.requests
    assert request.body == b'{"n":1}'
    assert request.headers["x-token"].startswith("whsec_")
    assert "webhook-signature" not in request.headers


@pytest.mark.parametrize("defaults", [{"default_format": "line"}, {"default_signing": ["v1", "tokens"]}])
def test_unknown_default_is_reported(product, defaults):
    product(**SETTINGS, POLICIES={"shop": {"base": "standard", **defaults}})
    [message] = [message for message in run_checks() if message.id.endswith("E009")]
    assert f'WEBHOOKS["POLICIES"]["shop"]["{next(iter(defaults))}"]' in message.msg
