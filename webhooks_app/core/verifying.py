"""The receiver's side: whether a request is authentic, by any of the schemes that the sender knows.

Headers, body and time are a stranger's until then. Standard Webhooks 1.0.0, "Verifying signatures".
"""

import base64
import binascii
import hmac
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace
from typing import Any, Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_der_public_key

from .headers import ID, SIGNATURE, TIMESTAMP
from .signing import sha256
from .signing.base import Unsigned
from .signing.keys import PUBLIC_PREFIX, Secret, SecretError
from .trimming import trim

# Seconds. Every library of Standard Webhooks allows as much, both ways.
TOLERANCE: Final = 300
HASH: Final = "sha256"
MESSAGE: Final = "rfc9421"
STANDARD: Final = ("v1", "v1a")
SCHEMES: Final = (*STANDARD, HASH, MESSAGE)
# Plain digits: `int` takes others too.
_TIMESTAMP: Final = re.compile("[0-9]{1,12}")
_TAG: Final = re.compile(r'tag="(webhook[a-z0-9-]*)"')
MAX_SIGNATURES: Final = 50
MAX_ID: Final = 256


class VerificationError(ValueError):
    """Why a request is not authentic, as a `code`; answer it with status 401, or 400.

    `missing_header` · `invalid_header` · `invalid_body` · `too_old` · `too_new` · `no_match`: no key has
    signed it.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True, slots=True)
class Received:
    """An authentic request. `id` is the event's, the same on every attempt: remember it to act once."""

    id: str
    scheme: str
    body: bytes


def verify(
    body: bytes,
    headers: Mapping[str, str],
    keys: str | Sequence[str],
    *,
    now: float,
    schemes: Sequence[str] = STANDARD,
    hash_header: str = "X-Hub-Signature-256",
    method: str = "POST",
    url: str = "",
) -> Received:
    """Return what was received. Raises VerificationError, or SecretError for a key that is none."""
    given = {name.lower(): value for name, value in headers.items()}
    ring = check_keys(keys, schemes)
    found = given.get(ID, "")
    if not found or len(found) > MAX_ID:
        raise VerificationError("missing_header", f"the header {ID} is missing or too long")
    verdicts: list[str | None] = []
    if set(schemes) & set(STANDARD) and SIGNATURE in given:
        verdicts.append(ring.standard(_unsigned(found, given, body, now), given[SIGNATURE], schemes))
    if HASH in schemes and hash_header.lower() in given:
        names = (name.format(hash_header).lower() for name in sha256.NAMES)
        verdicts.append(ring.hash(body, [given[name] for name in names if name in given]))
    if MESSAGE in schemes and "signature-input" in given:
        verdicts.append(ring.message(SimpleNamespace(method=method, url=url, headers=given), body))
    if not verdicts:
        raise VerificationError("missing_header", "the request has no signature in an accepted scheme")
    # While a sender changes over, it signs by the old scheme and by the new one.
    for scheme in filter(None, verdicts):
        return Received(found, scheme, body)
    raise VerificationError(
        "no_match", "no signature matches; check the key and verify the raw body, before parsing"
    )


def check_keys(keys: str | Sequence[str], schemes: Sequence[str]) -> "_Ring":
    """Return keys as they are used. Raises SecretError for one that is none, ValueError for other schemes."""
    if not set(schemes) <= set(SCHEMES):
        raise ValueError(f"each scheme must be one of {', '.join(SCHEMES)}")
    return _Ring([keys] if isinstance(keys, str) else keys)


def _unsigned(id: str, headers: Mapping[str, str], body: bytes, now: float) -> Unsigned:
    given = headers.get(TIMESTAMP, "")
    if not _TIMESTAMP.fullmatch(given):
        raise VerificationError(
            "invalid_header", f"the header {TIMESTAMP} is not a Unix timestamp in seconds"
        )
    if int(given) < now - TOLERANCE:
        raise VerificationError("too_old", f"the request was sent more than {TOLERANCE // 60} minutes ago")
    if int(given) > now + TOLERANCE:
        raise VerificationError("too_new", "the request's timestamp is in the future; check the clocks")
    try:
        return Unsigned(id, int(given), body)
    except ValueError:
        raise VerificationError("invalid_header", f"the header {ID} is not a valid ID") from None


class _Ring:
    """The receiver's keys: secrets, and public keys of the sender."""

    def __init__(self, keys: Sequence[str]) -> None:
        self._secrets = [Secret.parse(trim(key)) for key in keys if trim(key).startswith(Secret.PREFIX)]
        self._public = [_public(trim(key)) for key in keys if not trim(key).startswith(Secret.PREFIX)]
        if not keys:
            raise SecretError("at least one verification key is required")

    def standard(self, request: Unsigned, header: str, schemes: Sequence[str]) -> str | None:
        """Return the scheme of the first signature that one of the keys has made."""
        content = request.content
        for scheme, signature in _signatures(header):
            if scheme not in schemes:
                continue
            if scheme == "v1" and any(
                hmac.compare_digest(key.sign(content), signature) for key in self._secrets
            ):
                return scheme
            if scheme == "v1a" and any(_verifies(key, signature, content) for key in self._public):
                return scheme
        return None

    def hash(self, body: bytes, headers: Sequence[str]) -> str | None:
        """Return the scheme if a secret has made one of the hashes. They do not cover the time."""
        made = [f"sha256={hmac.digest(key.text.encode(), body, 'sha256').hex()}" for key in self._secrets]
        given = [header.strip().encode() for header in headers]
        is_made = any(hmac.compare_digest(each.encode(), one) for each in made for one in given)
        return HASH if is_made else None

    def message(self, request: Any, body: bytes) -> str | None:
        """Return the scheme if a public key verifies an HTTP Message Signature."""
        from http_message_signatures import (
            HTTPMessageSignaturesException,
            HTTPMessageVerifier,
            HTTPSignatureKeyResolver,
            algorithms,
        )

        class One(HTTPSignatureKeyResolver):
            def __init__(self, key: Any) -> None:
                self._key = key

            def resolve_public_key(self, key_id: str) -> Any:
                return self._key

        for key in self._public:
            is_ed25519 = isinstance(key, Ed25519PublicKey)
            algorithm = algorithms.ED25519 if is_ed25519 else algorithms.ECDSA_P256_SHA256
            verifier = HTTPMessageVerifier(signature_algorithm=algorithm, key_resolver=One(key))
            for tag in _tags(request.headers["signature-input"], is_es256=not is_ed25519):
                try:
                    verifier.verify(
                        request,
                        body=body,
                        max_age=timedelta(seconds=TOLERANCE),
                        expect_tag=tag,
                        require_components=("content-digest", ID),
                    )
                except HTTPMessageSignaturesException:
                    continue
                return MESSAGE
        return None


def _tags(header: str, *, is_es256: bool) -> list[str]:
    """Return the marks of the signatures that a request has of a kind; one for each key that signs."""
    found = [tag for tag in _TAG.findall(header) if ("es256" in tag) == is_es256]
    return found[:MAX_SIGNATURES]


def _public(text: str) -> Any:
    try:
        if text.startswith(PUBLIC_PREFIX):
            return Ed25519PublicKey.from_public_bytes(
                base64.b64decode(text[len(PUBLIC_PREFIX) :], validate=True)
            )
        return load_der_public_key(base64.b64decode(text, validate=True))
    except ValueError:
        told = f"a key must start with {Secret.PREFIX} or {PUBLIC_PREFIX}, or be a base64 public key"
        raise SecretError(told) from None


def _verifies(key: Any, signature: bytes, content: bytes) -> bool:
    if not isinstance(key, Ed25519PublicKey):
        return False
    try:
        key.verify(signature, content)
    except InvalidSignature:
        return False
    return True


def _signatures(header: str) -> Iterator[tuple[str, bytes]]:
    """Yield the signatures of a header; parts that are none are passed over, as unknown versions are."""
    for part in header.replace(", ", " ").split()[:MAX_SIGNATURES]:
        scheme, _, encoded = part.partition(",")
        try:
            yield scheme, base64.b64decode(encoded, validate=True)
        except (binascii.Error, ValueError):
            continue
