"""The provider `standard` and `@webhook` verify `v2a`, and respond to the challenges of Standard Webhooks."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from django.http import HttpResponse
from django.test import RequestFactory
from rest_framework.response import Response
from rest_framework.views import APIView
from standardwebhooks import Webhook, WebhookAsymmetric, WebhookAsymmetricSigner

from webhooks_app.core.signing.keys import SecretError
from webhooks_app.inbound import VerificationError, WebhookMixin, verify, views, webhook
from webhooks_app.models import InboundEvent, ReceivedEvent

pytestmark = pytest.mark.django_db

BODY = '{"type": "order.paid"}'
CHALLENGE = base64.b64encode(bytes(range(32))).decode()
SECRET = "whsec_" + "QUJD" * 8
OTHER_SECRET = "whsec_" + "REVG" * 8
SIGNER = WebhookAsymmetricSigner("whsk_" + CHALLENGE)
KEY = f"{SIGNER.public_key()}.ep_1"
LIBRARIES = {"v1": Webhook(SECRET), "v2a": WebhookAsymmetric("ep_1", [SIGNER.public_key()])}


def sign(scheme, *, is_valid=True, minutes_ago=0):
    at = datetime.now(UTC) - timedelta(minutes=minutes_ago)
    if scheme == "v1":
        signature = Webhook(SECRET if is_valid else "whsec_" + "R0hJ" * 8).sign("msg_1", at, BODY)
    else:
        signature = SIGNER.sign("ep_1" if is_valid else "ep_2", "msg_1", at, BODY)
    return {
        "webhook-id": "msg_1",
        "webhook-timestamp": str(int(at.timestamp())),
        "webhook-signature": signature,
    }


@pytest.fixture(params=["provider", "decorator", "mixin"])
def post(request, configure):
    """Return a function that posts headers, and returns the response and how many events were accepted."""
    keys = [OTHER_SECRET, SECRET, KEY]
    configure(INBOUND_SECRETS={"standard": keys})
    calls = []

    @webhook(keys)
    def decorated(request):
        calls.append(request)
        return HttpResponse()

    class Mixed(WebhookMixin, APIView):
        webhook_keys = keys

        def post(self, request):
            calls.append(request)
            return Response()

    view = {
        "provider": lambda request: views.receive(request, "standard"),
        "decorator": decorated,
        "mixin": Mixed.as_view(),
    }[request.param]

    def post(headers):
        response = view(RequestFactory().post("/in", BODY, "application/json", headers=headers))
        assert len(calls) == ReceivedEvent.objects.count()
        return response, len(calls) + InboundEvent.objects.count()

    return post


@pytest.mark.parametrize("minutes_ago", [0, 60])
@pytest.mark.parametrize("scheme", LIBRARIES)
def test_challenge_gets_a_response_and_is_no_event(post, scheme, minutes_ago):
    response, accepted = post({**sign(scheme, minutes_ago=minutes_ago), "webhook-challenge": CHALLENGE})
    assert (response.status_code // 100, accepted) == (2, 0)
    LIBRARIES[scheme].verify_endpoint_verification_response(CHALLENGE, response["webhook-challenge-response"])


@pytest.mark.parametrize("scheme", [*LIBRARIES, None])
def test_challenge_without_a_valid_signature_is_rejected(post, scheme):
    headers = sign(scheme, is_valid=False) if scheme else {}
    response, accepted = post({**headers, "webhook-challenge": CHALLENGE})
    assert (response.status_code, accepted) == (401, 0)
    assert "webhook-challenge-response" not in response


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, (200, 1)), ({"is_valid": False}, (401, 0)), ({"minutes_ago": 6}, (401, 0))],
    ids=["valid", "another endpoint", "too old"],
)
def test_v2a(post, options, expected):
    headers = sign("v2a", **options)
    response, accepted = post({**headers, "webhook-endpoint-id": "ep_2"})
    assert (response.status_code, accepted) == expected


def test_provider_does_not_accept_get(configure):
    configure(INBOUND_SECRETS={"standard": SECRET})
    assert views.receive(RequestFactory().get("/in"), "standard").status_code == 405


def test_verify_needs_the_endpoint_id():
    assert verify(BODY.encode(), sign("v2a"), KEY).scheme == "v2a"
    with pytest.raises(VerificationError, match="endpoint's ID"):
        verify(BODY.encode(), sign("v2a"), SIGNER.public_key())
    with pytest.raises(VerificationError):
        verify(BODY.encode(), sign("v2a"), KEY, schemes=["v1", "v1a"])


@pytest.mark.parametrize("key", [f"{SIGNER.public_key()}.", f"{KEY}.1", "whpk_AAAA.ep_1", "whpk_é.ep_1"])
def test_invalid_keys(key):
    with pytest.raises(SecretError):
        webhook(key)
