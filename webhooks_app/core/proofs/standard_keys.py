"""The keys with which a receiver verifies Standard Webhooks signatures, and responds to a challenge.

The challenge is specified in "Webhook endpoint verification", an extension of Standard Webhooks.
"""

import base64
import hmac
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import ClassVar, Final, Self

lazy from cryptography.exceptions import InvalidSignature
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from ..signing.keys import PUBLIC_PREFIX, SecretError
from ..signing.v2a import compute_digest

# The signature schemes of an endpoint that can be challenged. `svix` also sends the signature of `v1`.
SHARED_KEY_SCHEMES: Final = frozenset({"v1", "svix"})
CHALLENGE_SCHEMES: Final = SHARED_KEY_SCHEMES | {"v2a"}
_KEY_WITH_ENDPOINT_ID: Final = re.compile(rf"{PUBLIC_PREFIX}([A-Za-z0-9+/]{{43}}=)\.([^.\s]+)")


@dataclass(frozen=True, slots=True)
class SharedKey:
    """The decoded secret of the scheme `v1`."""

    scheme: ClassVar = "v1"
    raw: bytes = field(repr=False)

    def has_signed(self, content: bytes, signatures: Sequence[bytes]) -> bool:
        """Return whether one of the signatures is valid."""
        expected = hmac.digest(self.raw, content, "sha256")
        return any(hmac.compare_digest(expected, signature) for signature in signatures)

    def respond(self, challenge: str) -> str:
        """Return the value of the header `webhook-challenge-response`."""
        return _compute_response(self.scheme, self.raw, challenge)


@dataclass(frozen=True, slots=True)
class EndpointKey:
    """A public key of the scheme `v2a`, and the ID of the endpoint for which requests must be signed."""

    scheme: ClassVar = "v2a"
    raw: bytes
    endpoint_id: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a public key, followed by a period and the endpoint's ID. Raises SecretError."""
        match = _KEY_WITH_ENDPOINT_ID.fullmatch(text)
        if match is None:
            raise SecretError("a key for v2a must be the public key, a period and the endpoint's ID")
        return cls(base64.b64decode(match[1]), match[2])

    def has_signed(self, content: bytes, signatures: Sequence[bytes]) -> bool:
        """Return whether one of the signatures is valid for this endpoint."""
        return _verify_ed25519(self.raw, compute_digest(self.endpoint_id, content), signatures)

    def respond(self, challenge: str) -> str:
        """Return the value of the header `webhook-challenge-response`."""
        return _compute_response(self.scheme, b"%b.%b" % (self.raw, self.endpoint_id.encode()), challenge)


@dataclass(frozen=True, slots=True)
class BarePublicKey:
    """A public key of the scheme `v1a`, for which no challenge is defined."""

    scheme: ClassVar = "v1a"
    raw: bytes

    def has_signed(self, content: bytes, signatures: Sequence[bytes]) -> bool:
        """Return whether one of the signatures is valid."""
        return _verify_ed25519(self.raw, content, signatures)


type ChallengeKey = SharedKey | EndpointKey
type StandardKey = ChallengeKey | BarePublicKey


def is_valid_response(values: Sequence[str], challenge: str, keys: Iterable[ChallengeKey]) -> bool:
    """Return whether a response has the header `webhook-challenge-response` once, with a key's value."""
    return len(values) == 1 and any(
        hmac.compare_digest(key.respond(challenge).encode(), values[0].encode()) for key in keys
    )


def _verify_ed25519(raw_key: bytes, content: bytes, signatures: Sequence[bytes]) -> bool:
    public_key = Ed25519PublicKey.from_public_bytes(raw_key)
    for signature in signatures:
        with suppress(InvalidSignature):
            public_key.verify(signature, content)
            return True
    return False


def _compute_response(scheme: str, key_material: bytes, challenge: str) -> str:
    # The derived key signs nothing else, so a response can never serve as the signature of a request.
    derived_key = hmac.digest(key_material, b"wev-v1", "sha256")
    digest = hmac.digest(derived_key, challenge.encode(), "sha256")
    return f"{scheme},{base64.b64encode(digest).decode('ascii')}"
