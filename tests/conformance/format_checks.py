"""Verify a request with each signature scheme's own library."""

import base64
import hashlib
import hmac
from datetime import timedelta
from typing import Any

import http_message_signatures as foreign
import standardwebhooks
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from django.test import Client

from tests.conformance.consumer import Request
from webhooks_app.models import Endpoint


def public_keys(endpoint: Endpoint) -> dict[str, str]:
    """The public keys by their ids, as a receiver fetches them, without any authentication."""
    response = Client().get(f"/webhooks/v1/webhooks/{endpoint.public_id}/public-key")
    assert response["Cache-Control"] == "public, max-age=300"
    return {each["id"]: each["public_key"] for each in response.json()["keys"]}


class Jwks(foreign.HTTPSignatureKeyResolver):
    """Finds keys as libraries do: by `kid`, in the set of JSON Web Keys."""

    def __init__(self, endpoint: Endpoint) -> None:
        response = Client().get(f"/webhooks/v1/webhooks/{endpoint.public_id}/jwks.json")
        self.keys = {each["kid"]: each for each in response.json()["keys"]}

    def resolve_public_key(self, key_id: str) -> Any:
        found = self.keys[key_id]
        x, y = (base64.urlsafe_b64decode(found.get(name, "") + "==") for name in ("x", "y"))
        if found["kty"] == "OKP":
            return Ed25519PublicKey.from_public_bytes(x)
        numbers = ec.EllipticCurvePublicNumbers(int.from_bytes(x), int.from_bytes(y), ec.SECP256R1())
        return numbers.public_key()


def check(scheme: str, endpoint: Endpoint, secret: str, request: Request) -> None:
    """Verify one scheme with third-party code, as a receiver would. Raises one of REFUSED on failure."""
    headers = request.headers
    if scheme in ("v1", "svix"):
        standardwebhooks.Webhook(secret).verify(request.body, headers)
    elif scheme == "v1a":
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + request.body
        (signature,) = (part[4:] for part in headers["webhook-signature"].split() if part[:4] == "v1a,")
        (public,) = public_keys(endpoint).values()
        key = Ed25519PublicKey.from_public_bytes(base64.b64decode(public.removeprefix("whpk_")))
        key.verify(base64.b64decode(signature), signed)
    elif scheme == "v2a":
        keys = [key for key in public_keys(endpoint).values() if key.startswith("whpk_")]
        standardwebhooks.WebhookAsymmetric(endpoint.public_id, keys).verify(request.body, headers)
    elif scheme == "django-webhook":
        signed = f"{headers['django-webhook-request-timestamp']}:".encode() + request.body
        assert headers["django-webhook-signature-v1"] == hmac.digest(secret.encode(), signed, "sha256").hex()
    elif scheme == "sha256":
        digest = hmac.new(secret.encode(), request.body, hashlib.sha256).hexdigest()
        assert headers["x-hub-signature-256"] == f"sha256={digest}"
    else:
        is_ed25519 = scheme == "rfc9421"
        algorithm = foreign.algorithms.ED25519 if is_ed25519 else foreign.algorithms.ECDSA_P256_SHA256
        verifier = foreign.HTTPMessageVerifier(signature_algorithm=algorithm, key_resolver=Jwks(endpoint))
        message = _Received(endpoint.url, headers)
        tag = "webhook" if is_ed25519 else "webhook-es256"
        verifier.verify(message, body=request.body, max_age=timedelta(minutes=5), expect_tag=tag)


class _Received:
    method = "POST"

    def __init__(self, url: str, headers: dict[str, str]) -> None:
        self.url, self.headers = url, headers
