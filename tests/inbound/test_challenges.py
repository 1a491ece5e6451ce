"""The provider `standard` and `@webhook` verify `v2a`, and respond to the challenges of Standard Webhooks."""

import base64
from datetime import UTC, datetime, timedelta

import pytest
from django.http import HttpResponse
from django.test import RequestFactory
from rest_framework.response import Response
from rest_framework.views import APIView
from standardwebhooks import Webhook, WebhookAsymmetric, WebhookAsymmetricSigner

from webhooks_app.core.json.numbers import ExactEncoder
from webhooks_app.core.signing.keys import SecretError
from webhooks_app.inbound import VerificationError, WebhookMixin, verify, views, webhook
from webhooks_app.models import InboundAccount, InboundEvent, ReceivedEvent

pytestmark = pytest.mark.django_db

BODY = '{"type": "order.paid", "total": 10.50}'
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


@pytest.fixture
def keys():
    return [OTHER_SECRET, SECRET, KEY]


@pytest.fixture(params=["provider", "decorator", "mixin"])
def post(request, configure, keys):
    """Return a function that posts headers, and returns the response and how many events were accepted."""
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


@pytest.mark.parametrize("options", [{}, {"minutes_ago": 60}, {"is_valid": False}, None], ids=str)
@pytest.mark.parametrize(("keys", "scheme"), [([SECRET, OTHER_SECRET, KEY], "v1"), ([KEY, SECRET], "v2a")])
def test_challenge_gets_the_response_of_the_first_key_and_is_no_event(post, scheme, options):
    headers = {} if options is None else sign("v1", **options)
    response, accepted = post({**headers, "webhook-challenge": CHALLENGE})
    assert (response.status_code // 100, accepted) == (2, 0)
    assert not InboundAccount.objects.exists()
    LIBRARIES[scheme].verify_endpoint_verification_response(CHALLENGE, response["webhook-challenge-response"])


@pytest.mark.parametrize("keys", [[SIGNER.public_key()]])
def test_challenge_without_a_suitable_key_gets_no_value(post):
    response, accepted = post({**sign("v2a"), "webhook-challenge": CHALLENGE})
    assert "webhook-challenge-response" not in response
    assert accepted == 0


@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, (200, 1)), ({"is_valid": False}, (401, 0)), ({"minutes_ago": 6}, (401, 0))],
    ids=["valid", "another endpoint", "too old"],
)
def test_v2a(post, options, expected):
    headers = sign("v2a", **options)
    response, accepted = post({**headers, "webhook-endpoint-id": "ep_2"})
    assert (response.status_code, accepted) == expected


def test_decorator_keeps_the_digits_of_numbers():
    view = webhook(SECRET)(lambda request: HttpResponse(ExactEncoder().encode(request.event)))
    assert view(RequestFactory().post("/in", BODY, "application/json", headers=sign("v1"))).text == BODY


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
