"""Signatures, checked against published vectors and third-party libraries."""

import base64
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import http_message_signatures as foreign
import pytest
import standardwebhooks
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_der_public_key
from hypothesis import given
from hypothesis import strategies as st
from svix.webhooks import Webhook as Svix

from tests.support.signing_samples import BODY, EVENT, NOW, SECRET, URL, key, of_kind, signed
from webhooks_app.core.http.headers import SIGNATURE
from webhooks_app.core.signing import (
    KEY_CLASSES,
    SCHEMES,
    SigningError,
    SigningKey,
    UnsignedRequest,
    sign_request,
)
from webhooks_app.core.signing.keys import (
    ED25519,
    ES256,
    Ed25519,
    Es256,
    Secret,
    SecretError,
    format_public_key,
    jwk,
    parse_key,
    to_raw_es256,
)

OTHER = "whsec_9zuMOALU5MDWfv8qBIUD4gPBR1VOwF/WMWbekGufKXASJKfxtPZra14YokD6R3t9KKjcBiiYhruOygHafUF7NA=="


def signed_as(vector: dict[str, Any], *keys: SigningKey) -> dict[str, str]:
    body = base64.b64decode(vector["body_b64"])
    return signed(
        *keys, id=vector.get("webhook_id", EVENT), timestamp=vector.get("timestamp", NOW), body=body
    )


# --- Standard Webhooks


@of_kind("v1")
def test_v1_matches_published_vectors(vector: dict[str, Any]) -> None:
    assert signed_as(vector, key(vector["secret"]))[SIGNATURE] == vector["signature"]


@of_kind("v1a")
def test_v1a_matches_published_vectors(vector: dict[str, Any]) -> None:
    """Both encodings of the private key are accepted and normalized to one."""
    short, long = parse_key(vector["whsk_32"]), parse_key(vector["whsk_64"])
    assert short.text == long.text == vector["whsk_32"]
    assert short.public == vector["whpk"]
    headers = signed_as(vector, key(vector["whsk_64"], "v1a"))
    assert headers[SIGNATURE] == vector["signature"]


@of_kind("v1a-bad-key")
def test_published_bad_pairs_are_rejected(vector: dict[str, Any]) -> None:
    with pytest.raises(SecretError):
        parse_key(vector["whsk"])


def test_mismatched_public_key_is_rejected() -> None:
    other = base64.b64decode(Ed25519(bytes([1] * 32)).public.removeprefix("whpk_"))
    with pytest.raises(SecretError, match="does not match the private key"):
        parse_key("whsk_" + base64.b64encode(bytes(32) + other).decode())


@of_kind("v1-rotation")
def test_both_secrets_of_a_rotation_sign_newest_first(vector: dict[str, Any]) -> None:
    headers = signed_as(vector, key(vector["secret_current"]), key(vector["secret_previous"]))
    assert headers[SIGNATURE] == vector["header"]


@of_kind("v1a-rotation")
def test_both_pairs_of_a_rotation_sign_newest_first(vector: dict[str, Any]) -> None:
    headers = signed_as(vector, key(vector["whsk_current"], "v1a"), key(vector["whsk_previous"], "v1a"))
    assert headers[SIGNATURE] == vector["header"]


@of_kind("mixed-rotation")
def test_endpoint_switches_scheme(vector: dict[str, Any]) -> None:
    headers = signed_as(vector, key(vector["whsk_current"], "v1a"), key(vector["secret_previous"]))
    assert headers[SIGNATURE] == vector["header"]


@pytest.mark.parametrize("library", [standardwebhooks.Webhook, Svix])
def test_the_official_libraries_accept_what_we_sign(library: Callable[[str], Any]) -> None:
    """They skip the signatures of schemes that they do not know."""
    headers = signed(
        key(Ed25519(bytes(32)).text, "v1a"),
        key(SECRET, "v1", "sha256"),
        key(OTHER),
        timestamp=int(time.time()),
    )
    for secret in (SECRET, OTHER):
        library(secret).verify(BODY, headers)


@given(
    st.binary(min_size=24, max_size=64), st.text(st.characters(codec="utf-8")), st.integers(0, 4_102_444_800)
)
def test_we_sign_like_the_official_library(raw: bytes, text: str, timestamp: int) -> None:
    official = standardwebhooks.Webhook(raw).sign(EVENT, datetime.fromtimestamp(timestamp, UTC), text)
    ours = signed(SigningKey(("v1",), Secret(raw)), timestamp=timestamp, body=text.encode())
    assert ours[SIGNATURE] == official


# --- the hash of the body


@of_kind("sha256")
def test_sha256_matches_published_vectors(vector: dict[str, Any]) -> None:
    """The HMAC key is the secret's literal string, including for vectors without a `whsec_` prefix."""
    body, text = base64.b64decode(vector["body_b64"]), vector["secret"]
    own = SimpleNamespace(text=text, public=None)
    assert dict(sign_request(UnsignedRequest(EVENT, NOW, body), [SigningKey(("sha256",), own)])) == {  # type: ignore[arg-type]
        "X-Hub-Signature-256": vector["header"]
    }


def test_previous_sha256_key_uses_separate_header() -> None:
    """Each of the two headers holds one signature, so a third key is not used."""
    request = UnsignedRequest(EVENT, NOW, BODY, hash_header="X-Signature")
    keys = [key(SECRET, "sha256"), key(OTHER, "sha256"), key("whsec_" + "A" * 32, "sha256")]
    found = dict(sign_request(request, keys))
    assert list(found) == ["X-Signature", "X-Signature-Previous"]
    assert found["X-Signature-Previous"] == dict(sign_request(request, keys[1:]))["X-Signature"]


# --- HTTP Message Signatures


class Resolver(foreign.HTTPSignatureKeyResolver):
    def __init__(self, *keys: SigningKey) -> None:
        self.keys = {each.id: each.key.public or "" for each in keys}

    def resolve_public_key(self, key_id: str) -> Any:
        public = self.keys[key_id]
        if public.startswith("whpk_"):
            return Ed25519PublicKey.from_public_bytes(base64.b64decode(public[5:]))
        return load_der_public_key(base64.b64decode(public))


ALGORITHMS = {
    "rfc9421": (Ed25519, foreign.algorithms.ED25519),
    "rfc9421-es256": (Es256, foreign.algorithms.ECDSA_P256_SHA256),
}


@pytest.mark.parametrize("scheme", ALGORITHMS)
def test_the_library_verifies_every_signature(scheme: str) -> None:
    kind, algorithm = ALGORITHMS[scheme]
    keys = [SigningKey((scheme,), kind(bytes([n] * 32)), f"whk_1.{n}") for n in (2, 1)]
    now = int(time.time())
    headers = {"content-type": "application/json", **signed(*keys, timestamp=now)}
    verifier = foreign.HTTPMessageVerifier(signature_algorithm=algorithm, key_resolver=Resolver(*keys))

    label = {"rfc9421": "webhook", "rfc9421-es256": "webhook-es256"}[scheme]

    def verify(label: str = label, body: bytes = BODY, **changed: str) -> Any:
        message = SimpleNamespace(method="POST", url=URL, headers={**headers, **changed}, body=body)
        (found,) = verifier.verify(message, body=body, max_age=timedelta(minutes=5), expect_tag=label)
        return found

    assert verify().parameters["keyid"] == "whk_1.2"
    assert verify(f"{label}-2").parameters["keyid"] == "whk_1.1"
    assert {'"content-digest"', '"webhook-id"', '"@authority"'} <= set(verify().covered_components)
    assert "hunter2" not in str(headers), "a query may hold a secret"
    for changes in ({"body": BODY + b" "}, {"webhook-id": "evt_2"}):
        with pytest.raises(foreign.InvalidSignature):
            verify(**changes)  # type: ignore[arg-type]


def test_both_algorithms_can_share_header() -> None:
    keys = [SigningKey((name,), kind(bytes([3] * 32)), name) for name, (kind, _) in ALGORITHMS.items()]
    headers = signed(*keys)
    assert headers["Signature"].count("webhook") == 2
    assert headers["Content-Digest"].count("sha-256") == 1


def test_missing_library_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(__import__("sys").modules, "http_message_signatures", None)
    with pytest.raises(SigningError, match="no_library"):
        signed(key(Ed25519(bytes(32)).text, "rfc9421"))


# --- keys


@given(st.binary(min_size=48, max_size=48))
def test_generated_key_pairs_parse_and_verify(random: bytes) -> None:
    for kind in (ED25519, ES256):
        signing_key = KEY_CLASSES[kind].from_random_bytes(random)
        assert parse_key(signing_key.text).public == signing_key.public
        shown = jwk(signing_key.public or "")
        assert set(shown) >= {"kty", "crv", "x", "alg"}


def test_es256_signatures_are_converted_to_raw_format() -> None:
    signing_key = Es256(bytes([7] * 32))
    public = load_der_public_key(base64.b64decode(signing_key.public))
    assert isinstance(public, ec.EllipticCurvePublicKey)
    private = ec.derive_private_key(int.from_bytes(bytes([7] * 32)), ec.SECP256R1())
    der = private.sign(BODY, ec.ECDSA(SHA256()))
    assert len(to_raw_es256(der)) == len(signing_key.sign(BODY)) == 64
    public.verify(der, BODY, ec.ECDSA(SHA256()))
    with pytest.raises(InvalidSignature):
        public.verify(der, BODY + b" ", ec.ECDSA(SHA256()))


@pytest.mark.parametrize("encoding", [Encoding.DER, Encoding.PEM])
def test_key_service_public_keys_are_parsed(encoding: Encoding) -> None:
    private = ec.derive_private_key(5, ec.SECP256R1()).public_key()
    given = private.public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo)
    assert format_public_key(given) == Es256((5).to_bytes(32)).public


def test_unsupported_public_keys_are_rejected() -> None:
    other = ec.derive_private_key(5, ec.SECP384R1()).public_key()
    for wrong in (other, b"", b"-----BEGIN NOTHING-----"):
        with pytest.raises(SecretError, match="public key"):
            format_public_key(wrong)


@pytest.mark.parametrize("size", [0, 1, 23, 76])
def test_wrong_key_size_is_rejected(size: int) -> None:
    with pytest.raises(SecretError):
        Secret(bytes(size))


# --- every scheme


@pytest.mark.parametrize("name", SCHEMES)
def test_signature_uses_scheme_key_type_and_covers_body(name: str) -> None:
    scheme = SCHEMES[name]
    keys = [
        SigningKey((name,), KEY_CLASSES[scheme.key_type].from_random_bytes(bytes([n] * 48)), f"k{n}")
        for n in (1, 2)
    ]
    requests = [UnsignedRequest(EVENT, NOW, body, url=URL) for body in (BODY, BODY + b" ")]
    one, other = (dict(sign_request(request, keys)) for request in requests)
    assert one.keys() == other.keys()
    assert one != other
    assert all(value.isascii() and "\n" not in value for value in one.values())


@pytest.mark.parametrize("timestamp", [True, 1.0, "1700000000", datetime(2026, 1, 1, tzinfo=UTC), None])
def test_a_timestamp_is_an_int(timestamp: Any) -> None:
    with pytest.raises(TypeError, match="seconds"):
        UnsignedRequest(EVENT, timestamp, b"")


@pytest.mark.parametrize("id", ["", "a.b", ".", "a b", "a\n", "é", "\ud800", "x" * 257])
def test_ambiguous_ids_are_rejected(id: str) -> None:
    with pytest.raises(SigningError, match="bad_id"):
        UnsignedRequest(id, NOW, b"")


def test_nothing_is_signed_without_a_key_or_before_1970() -> None:
    with pytest.raises(SigningError, match="no_key"):
        sign_request(UnsignedRequest(EVENT, NOW, b""), ())
    with pytest.raises(SigningError, match="bad_timestamp"):
        UnsignedRequest(EVENT, -1, b"")


def test_unknown_scheme_is_rejected() -> None:
    with pytest.raises(SigningError, match="unknown_scheme"):
        signed(key(SECRET, "v2"))


def test_no_key_is_shown() -> None:
    shown = repr(SigningKey(("v1",), Secret(b"hunter2" * 5)))
    assert "hunter2" not in shown
    assert "v1" in shown
