"""Receivers that were written for Svix, django-webhook or a plain-text secret keep working."""

import base64
import hmac
from collections.abc import Callable
from typing import Any
from uuid import UUID

import pytest
import standardwebhooks
from svix.webhooks import Webhook, WebhookVerificationError

from tests.conformance.consumer import Consumer, Request
from tests.support.pipeline.driving import tick
from webhooks_app import endpoints
from webhooks_app.core.signing import sign_request
from webhooks_app.core.signing.keys import TextSecret
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.extensions import (
    EndpointInfo,
    SigningKey,
    UnsignedRequest,
)
from webhooks_app.inbound import verify

pytestmark = pytest.mark.django_db
Emit = Callable[..., str]

OLD_UUID = UUID("54c10b6e-42e7-4edc-a047-a53c7ff80c94")
TOKENS = ["first-old-secret", "zweites Geheimnis ü"]
# django-webhook 0.0.15 produced this request with the UUID and tokens above.
RECORDED_BODY = (
    b'{"object": {"id": 1, "name": "J\\u00fcrgen \\ud83d\\ude0a"}, "topic": "auth.Group/c'
    b'reate", "object_type": "auth.Group", "webhook_uuid": "54c10b6e-42e7-4edc-a047-a53c7ff80c94"}'
)
RECORDED_HEADERS = {
    "Django-Webhook-Request-Timestamp": "1798201731",
    "Django-Webhook-Signature-v1": "bebad037a14689f85a73e021de388b92b845560dfdde4fa9cc0578122dd84da1,"
    "c0bd98c81936d5ff1e030154ac2144122908afe0d17b153dba315f43734dd6cc",
    "Django-Webhook-UUID": "54c10b6e-42e7-4edc-a047-a53c7ff80c94",
}


def assert_signed_with(request: Request, tokens: list[str]) -> None:
    content = f"{request.headers['django-webhook-request-timestamp']}:".encode() + request.body
    expected = ",".join(hmac.digest(token.encode(), content, "sha256").hex() for token in tokens)
    assert f"Django-Webhook-Signature-v1: {expected}".strip() in map(
        str.strip, request.head.decode().splitlines()
    )


def test_headers_equal_those_of_django_webhook():
    timestamp = int(RECORDED_HEADERS["Django-Webhook-Request-Timestamp"])
    request = UnsignedRequest(
        "evt_1", timestamp, RECORDED_BODY, endpoint=EndpointInfo("whk_1", str(OLD_UUID))
    )
    keys = [SigningKey(("django-webhook",), TextSecret(token)) for token in reversed(TOKENS)]
    assert dict(sign_request(request, keys)) == RECORDED_HEADERS


@pytest.mark.parametrize("event_type", ["auth.Group/create", "auth.Group.create"])
def test_body_equals_that_of_django_webhook(consumer: Consumer, emit: Emit, event_type: str):
    for external_id in (OLD_UUID, None):
        endpoints.create(consumer.url, ["*"], platform=True, format="django-webhook", external_id=external_id)
    emit({"id": 1, "name": "Jürgen 😊"}, type=event_type)
    assert sorted(request.body == RECORDED_BODY for request in consumer.requests) == [False, True]


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["auto", "requests"])
@pytest.mark.parametrize("tokens", [[], TOKENS[:1], TOKENS, [" padded ", "unsigned", "text:x", "${a://b}"]])
def test_imported_secrets(product: Any, consumer: Consumer, emit: Emit, tokens: list[str], transport: str):
    product(TRANSPORT=transport)
    endpoint, _ = endpoints.create(
        consumer.url, ["*"], platform=True, signing=["django-webhook"], existing_secrets=tokens
    )
    emit()
    assert_signed_with(consumer.requests[0], tokens)
    _, secret = endpoints.rotate(endpoint)
    emit()
    assert_signed_with(consumer.requests[1], [*tokens, secret])


def test_endpoint_without_secret_cannot_use_features_that_need_one(consumer: Consumer):
    with pytest.raises(InvalidRequest, match="v1 requires a secret"):
        endpoints.create(
            consumer.url, ["*"], platform=True, signing=["django-webhook", "v1"], existing_secrets=[]
        )
    endpoint, secret = endpoints.create(
        consumer.url, ["*"], platform=True, signing=["django-webhook"], existing_secrets=[]
    )
    assert secret == ""
    with pytest.raises(InvalidRequest, match="requires a secret"):
        endpoints.update(endpoint, receipts=True)
    with pytest.raises(InvalidRequest, match="no secret for v1"):
        endpoints.rotate(endpoint, signing=["v1"], keep_secret=True)


def test_transition_to_standard_webhooks(consumer: Consumer, emit: Emit):
    endpoint, _ = endpoints.create(
        consumer.url, ["*"], platform=True, signing=["django-webhook"], existing_secrets=TOKENS
    )
    verifier = standardwebhooks.Webhook("whsec_" + base64.b64encode(TOKENS[0].encode()).decode())
    for signing in (["django-webhook", "v1"], ["v1"]):
        endpoints.rotate(endpoint, signing=signing, keep_secret=True)
        event_id = emit()
        assert verifier.verify(consumer.requests[-1].body, consumer.requests[-1].headers)["id"] == event_id
    assert_signed_with(consumer.requests[0], TOKENS)
    assert b"Django-Webhook-" not in consumer.requests[1].head
    with pytest.raises(InvalidRequest, match="other key types"):
        endpoints.rotate(endpoint, signing=["v1a"], keep_secret=True)


@pytest.mark.parametrize(("size", "signing"), [(24, ["svix"]), (75, ["svix", "v1"])])
def test_svix_library_needs_only_svix_headers(consumer: Consumer, emit: Emit, size: int, signing: list[str]):
    old = "whsec_" + base64.b64encode(bytes(range(size))).decode()
    endpoint, _ = endpoints.create(
        consumer.url, ["*"], platform=True, signing=signing, secret=old, format="raw"
    )
    _, new = endpoints.rotate(endpoint)
    emit()
    (request,) = consumer.requests
    headers = {name: value for name, value in request.headers.items() if name.startswith("svix-")}
    for secret in (old, new):
        Webhook(secret).verify(request.body, headers)
        with pytest.raises(WebhookVerificationError):
            Webhook(secret).verify(request.body + b" ", headers)
    assert request.headers["webhook-signature"] == headers["svix-signature"]


@pytest.mark.parametrize("secret", ["our-old-shared-secret", "whsec_not-base64!", "es256_şifre çok gizli"])
@pytest.mark.parametrize("options", [{"signing": ["sha256"]}, {"policy": "quick"}])
def test_plain_text_secret(consumer: Consumer, emit: Emit, secret: str, options: Any):
    assert (
        endpoints.create(consumer.url, ["*"], platform=True, secret=f"{secret}\n", **options).secret == secret
    )
    emit()
    (request,) = consumer.requests
    digest = hmac.digest(secret.encode(), request.body, "sha256").hex()
    assert request.headers["x-hub-signature-256"] == f"sha256={digest}"
    assert verify(request.body, request.headers, secret, schemes=["sha256"]).scheme == "sha256"


@pytest.mark.parametrize("format", ["raw", "a2a", "mcp", "django-webhook"])
def test_replay_with_new_id_names_the_original(consumer: Consumer, emit: Emit, format: str):
    endpoint, _ = endpoints.create(consumer.url, ["*"], "acme", format=format, policy="exponential")
    event_id = emit()
    endpoints.replay(endpoint, [event_id])
    tick()
    assert [request.headers.get("webhook-replay-of") for request in consumer.requests] == [None, event_id]
