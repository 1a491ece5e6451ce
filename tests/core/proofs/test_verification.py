"""Signature verification, checked against published vectors and invalid requests."""

import base64
import time
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.signing_samples import BODY, EVENT, NOW, SECRET, URL, key, of_kind, signed
from webhooks_app.core.http.headers import ID, SIGNATURE, TIMESTAMP
from webhooks_app.core.proofs.verification import VerificationError, verify
from webhooks_app.core.signing import SigningKey
from webhooks_app.core.signing.keys import Ed25519, Es256, SecretError


@of_kind("verify")
def test_results_match_published_vectors(vector: dict[str, Any]) -> None:
    """Where libraries differ over white space, the signature itself decides."""
    given = vector["headers"], vector.get("secret") or vector["whpk"]
    body = base64.b64decode(vector["body_b64"])
    if vector["expect"] == "reject":
        with pytest.raises(VerificationError):
            verify(body, *given, now=vector["now"])
    else:
        assert verify(body, *given, now=vector["now"]).id == vector["headers"]["webhook-id"]


@pytest.mark.parametrize("kind", [Ed25519, Es256])
def test_message_signatures_are_verified_too(kind: Any) -> None:
    pair = kind(bytes([5] * 32))
    scheme = "rfc9421" if kind is Ed25519 else "rfc9421-es256"
    headers = {
        "Content-Type": "application/json",
        **signed(SigningKey((scheme,), pair), timestamp=int(time.time())),
    }
    options: dict[str, Any] = {"now": time.time(), "schemes": ["rfc9421"], "url": URL}
    assert verify(BODY, headers, pair.public, **options).scheme == "rfc9421"
    for body, public in ((BODY + b" ", pair.public), (BODY, kind(bytes([6] * 32)).public)):
        with pytest.raises(VerificationError, match="no signature matches"):
            verify(body, headers, public, **options)


def test_sha256_requires_opt_in() -> None:
    """The sha256 scheme has no timestamp, so it must not substitute for a scheme that has one."""
    headers = signed(key(SECRET, "sha256"))
    assert verify(BODY, headers, SECRET, now=NOW, schemes=["sha256"]).scheme == "sha256"
    with pytest.raises(VerificationError) as caught:
        verify(BODY, headers, SECRET, now=NOW)
    assert caught.value.code == "missing_header"
    with pytest.raises(VerificationError):
        verify(BODY + b" ", headers, SECRET, now=NOW, schemes=["sha256"])


def test_previous_secret_verifies_sha256_during_rotation() -> None:
    new = "whsec_" + "QUJD" * 8
    headers = signed(key(new, "sha256"), key(SECRET, "sha256"))
    for secret in (new, SECRET):
        assert verify(BODY, headers, secret, now=NOW, schemes=["sha256"]).scheme == "sha256"


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({ID: ""}, "missing_header"),
        ({ID: "x" * 257}, "missing_header"),
        ({ID: "a.b"}, "invalid_header"),
        ({TIMESTAMP: "1e9"}, "invalid_header"),
        ({TIMESTAMP: "١٧٠٠٠٠٠٠٠٠"}, "invalid_header"),
        ({TIMESTAMP: "1700000000.0"}, "invalid_header"),
        ({TIMESTAMP: str(NOW * 1000)}, "invalid_header"),
        ({TIMESTAMP: str(NOW - 301)}, "too_old"),
        ({TIMESTAMP: str(NOW + 301)}, "too_new"),
        ({SIGNATURE: ""}, "no_match"),
        ({SIGNATURE: "v1,!!!! v1 ,, é"}, "no_match"),
    ],
)
def test_each_verification_failure_has_code(changes: dict[str, str], code: str) -> None:
    with pytest.raises(VerificationError) as caught:
        verify(BODY, {**signed(), **changes}, SECRET, now=NOW)
    assert caught.value.code == code


@pytest.mark.parametrize("keys", ["", [], "v1,whsec_x", "whpk_x", "whsk_" + "A" * 43 + "=", ["whsec_"]])
def test_malformed_key_raises_secret_error(keys: Any) -> None:
    """Otherwise, a malformed key would be reported as a signature mismatch."""
    with pytest.raises(SecretError):
        verify(BODY, signed(), keys, now=NOW)


@given(st.dictionaries(st.sampled_from([ID, TIMESTAMP, SIGNATURE]), st.text()), st.binary())
def test_arbitrary_input_is_rejected(changes: dict[str, str], body: bytes) -> None:
    headers = {**signed(), **changes}
    if headers == signed() and body == BODY:
        return
    with pytest.raises(VerificationError):
        verify(body, headers, SECRET, now=NOW)


def test_header_names_may_have_any_case() -> None:
    headers = {name.upper(): value for name, value in signed().items()}
    assert verify(BODY, headers, [SECRET], now=NOW).id == EVENT
