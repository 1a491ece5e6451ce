"""`sha256`: the body's HMAC-SHA256 in hex, for receivers that expect GitHub-style signatures.

The signature covers neither the ID nor the timestamp, so it does not prevent replay attacks. The HMAC key is
the secret's literal string, including its prefix.
"""

import hmac
from collections.abc import Iterator, Sequence

from .base import SignatureScheme, SigningKey, UnsignedRequest

# Templates for the header names, in which `{}` is the configured name. A header holds only one signature, so
# the previous key uses a second header during a rotation.
NAMES = ("{}", "{}-Previous")


class BodyHmac(SignatureScheme):
    """Signs only the body."""

    name = "sha256"
    label = "GitHub (HMAC-SHA256)"

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield the signatures of the two newest keys."""
        for name, key in zip(NAMES, keys, strict=False):
            digest = hmac.digest(key.secret.encode(), request.body, "sha256").hex()
            yield name.format(request.hash_header), f"sha256={digest}"
