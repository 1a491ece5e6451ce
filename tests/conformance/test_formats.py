"""Every combination of signature scheme and format, and the effect of changing them."""

import hashlib
import json
import shutil
import subprocess
from collections.abc import Callable
from typing import Any

import http_message_signatures as foreign
import pytest
import standardwebhooks
from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from cryptography.exceptions import InvalidSignature
from django.test import Client

from tests.conformance.consumer import Consumer, Request
from tests.conformance.driving import SECRET, attempts, delivery, let_due
from tests.conformance.format_checks import check, public_keys
from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.data_formats import DATA_FORMATS
from tests.support.net.servers import reply
from tests.support.pipeline.fixtures import Clock
from tests.support.plugins.node_verifier import FOLDER as NODE
from webhooks_app import event_types
from webhooks_app.actions.deliveries.attempt import send_test
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.actions.endpoints.secrets import rotate_secret
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.core.proofs.verification import SCHEMES as SEEN
from webhooks_app.core.signing import SCHEMES
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.inbound import verify
from webhooks_app.models import AuditEntry, Endpoint

Emit = Callable[..., str]
REFUSED = (
    standardwebhooks.WebhookVerificationError,
    foreign.InvalidSignature,
    InvalidSignature,
    AssertionError,
)
DATA = {"order_id": 7, "name": "Jürgen 😊\u2028"}


def data_of(request: Request) -> Any:
    """Return the event's data from a request in any format."""
    found = json.loads(request.body)
    return found.get("data", found)


@pytest.mark.slow
@pytest.mark.parametrize("format", DATA_FORMATS)
@pytest.mark.parametrize("scheme", SCHEMES)
def test_every_scheme_with_every_format(db: None, consumer: Consumer, emit: Emit, scheme: str, format: str):
    registration = register_endpoint(
        OPERATOR,
        {"tenant_id": "acme", "url": consumer.url, "events": ["*"], "signing": [scheme], "format": format},
    )
    event_id = emit(DATA, owner=("order", "7"))
    (request,) = consumer.requests
    check(scheme, registration.endpoint, registration.secret, request)
    with pytest.raises(REFUSED):
        check(scheme, registration.endpoint, registration.secret, Request(request.head, request.body + b" "))
    assert data_of(request) == DATA
    if format.startswith("cloudevents"):
        event = from_http_event(HTTPMessage(request.headers, request.body))
        assert (event.get_id(), event.get_subject(), event.get_data()) == (event_id, "order/7", DATA)
        assert b"acme" not in request.head + request.body
    (attempt,) = attempts()
    assert bytes(attempt.body_sha256 or b"") == hashlib.sha256(request.body).digest()
    assert attempt.signature.splitlines()[0].rpartition(": ")[2].rstrip("…") in request.head.decode()


def test_all_schemes_together(db: None, consumer: Consumer, emit: Emit):
    """Each header appears once, and each scheme can be verified independently."""
    registration = register_endpoint(
        OPERATOR, {"tenant_id": "acme", "url": consumer.url, "events": ["*"], "signing": list(SCHEMES)}
    )
    emit(DATA)
    (request,) = consumer.requests
    for scheme in SCHEMES:
        if scheme != "v1a":  # its key is one of several here
            check(scheme, registration.endpoint, registration.secret, request)
    assert [part[:3] for part in request.headers["webhook-signature"].split(" ")] == ["v1,", "v1a", "v2a"]


def test_endpoint_switches_scheme(endpoint: Endpoint, consumer: Consumer, emit: Emit):
    """Until the overlap ends, receivers of the old scheme verify too."""
    rotated = rotate_secret(OPERATOR, endpoint, signing=["v1a"])
    assert (rotated.secret, len(rotated.keys.public_keys)) == ("", 1)
    emit(DATA)
    (request,) = consumer.requests
    check("v1", endpoint, SECRET, request)
    check("v1a", endpoint, "", request)
    rotate_secret(OPERATOR, endpoint, overlap_hours=0)
    emit(DATA)
    assert len(consumer.requests[-1].headers["webhook-signature"].split(" ")) == 1, "the schemes are kept"
    check("v1a", endpoint, "", consumer.requests[-1])
    entry = AuditEntry.objects.filter(action="webhook.secret_rotated").latest("id")
    assert entry.details["signing"] == ["v1a"]


def test_pending_delivery_keeps_format(endpoint: Endpoint, consumer: Consumer, emit: Emit, clock: Clock):
    """Retries and replays have the same body even if the endpoint's format has changed."""
    consumer.answer(reply("500 Oops"))
    event_id = emit(DATA)
    update_endpoint(OPERATOR, endpoint, {"format": "cloudevents", "source": "/orders"})
    update_endpoint(OPERATOR, endpoint, {"format": "raw"})
    let_due(clock)
    first, second = consumer.requests
    assert first.body == second.body
    assert delivery().state == "delivered"
    replay(OPERATOR, endpoint, event_ids=[event_id])
    let_due(clock)
    assert consumer.requests[-1].body == first.body
    emit(DATA)
    assert json.loads(consumer.requests[-1].body) == DATA


def test_test_delivery_uses_current_format(db: None, consumer: Consumer):
    endpoint = make_endpoint(url=consumer.url, format="cloudevents", source="https://shop.example/a%20b")
    assert send_test(OPERATOR, endpoint).status == "succeeded"
    event = json.loads(consumer.requests[0].body)
    assert (event["type"], event["source"]) == ("webhook.test", "https://shop.example/a%20b")


@pytest.mark.parametrize(
    ("values", "path"),
    [
        ({"format": "xml"}, "format"),
        ({"source": "a b"}, "source"),
        ({"source": "/é"}, "source"),
        ({"source": "/100%"}, "source"),
        ({"source": ""}, "source"),
        ({"source": 7}, "source"),
        ({"signing": []}, "signing"),
        ({"signing": "v1"}, "signing"),
        ({"signing": ["v1", "v1"]}, "signing"),
        ({"signing": ["v1", "v9"]}, "signing/1"),
        ({"signing": ["v1a"], "secret": SECRET}, "secret"),
        ({"signing": ["v1"], "secret": "whsk_" + "A" * 43 + "="}, "secret"),
        ({"signing": ["rfc9421-es256"], "secret": SECRET}, "secret"),
    ],
)
def test_invalid_options_are_rejected(db: None, values: dict[str, Any], path: str):
    with pytest.raises(InvalidRequest) as caught:
        make_endpoint(**values)
    assert [each for each, _ in caught.value.errors] == [path]
    assert not Endpoint.objects.exists()


def test_no_keys_are_published_without_key_pair(endpoint: Endpoint):
    assert public_keys(endpoint) == {}
    for path in ("public-key", "jwks.json"):
        assert Client().get(f"/webhooks/v1/webhooks/whk_01JZ8QK3T7V9X2B4D6F8H0J2M5/{path}").status_code == 404
        assert Client().get(f"/webhooks/v1/webhooks/x/{path}").status_code == 404
        assert Client().post(f"/webhooks/v1/webhooks/{endpoint.public_id}/{path}").status_code == 405


@pytest.mark.parametrize("format", ["cloudevents", "cloudevents-binary"])
def test_javascript_sdk_parses_events(db: None, consumer: Consumer, emit: Emit, format: str):
    """The JavaScript SDK compares media types exactly."""
    node = shutil.which("node")
    if node is None or not (NODE / "node_modules" / "cloudevents").exists():
        pytest.skip("not run, optional: checks by the npm libraries (packages nodejs and npm)")
    make_endpoint(url=consumer.url, format=format, source="/orders")
    event_id = emit(DATA)
    (request,) = consumer.requests
    given = json.dumps({"headers": request.headers, "body": request.body.decode()})
    command = [node, NODE / "cloudevents.mjs"]
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=30, check=True)
    assert json.loads(done.stdout) == {
        "id": event_id,
        "type": "order.paid",
        "source": "/orders",
        "data": DATA,
    }


def test_url_with_brackets_in_query_can_be_signed(db: None, consumer: Consumer, emit: Emit):
    make_endpoint(url=f"{consumer.url}?a[]=1", signing=["rfc9421"])
    emit(DATA)
    assert consumer.requests[0].line == "POST /in?a[]=1 HTTP/1.1"


@pytest.mark.parametrize("new", ["rfc9421", "rfc9421-es256", "sha256", "v1a"])
def test_all_keys_verify_during_overlap(endpoint: Endpoint, consumer: Consumer, emit: Emit, new: str):
    """Every key verifies until its overlap ends, even after several rotations."""
    known = [(SECRET, "v1")]
    for _ in range(3):
        created = rotate_secret(OPERATOR, endpoint, signing=[new])
        known.append((created.secret or created.keys.public_keys[0], new.removesuffix("-es256")))
    emit(DATA)
    (request,) = consumer.requests
    url = f"https://{request.headers['host']}{request.line.split()[1]}"
    # The `sha256` scheme supports only two keys.
    for key, scheme in known if new != "sha256" else (known[0], *known[2:]):
        assert verify(request.body, request.headers, key, schemes=SEEN, url=url).scheme == scheme


def test_new_type_version_does_not_change_existing_events(
    product: Any, db: None, consumer: Consumer, emit: Emit, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    product(SITE_URL="https://www.example.com")
    schema = {"type": "object", "required": ["email"], "properties": {"email": {"type": "string"}}}
    event_types.event_type("order.paid", schema=schema, personal=["email"])
    make_endpoint(url=consumer.url, format="cloudevents")
    consumer.answer(reply("500 Oops"))
    emit({"email": "x"})
    monkeypatch.setattr(event_types, "_types", {})
    event_types.event_type(
        "order.paid", schema=schema, personal=["email"], version=2, previous_schemas={1: schema}
    )
    let_due(clock)
    first, second = (json.loads(each.body) for each in consumer.requests)
    assert first == second
    found = Client().get(first["dataschema"].removeprefix("https://www.example.com")).json()
    assert found["required"] == [], "what is published fits what is sent"
