"""`v1a`: Ed25519 over the same content as `v1`; the receiver needs no secret, only the public key."""

import binascii
from collections.abc import Iterator, Sequence

from ..headers import SIGNATURE
from .base import SignatureScheme, SigningKey, UnsignedRequest
from .keys import ED25519


class StandardEd25519(SignatureScheme):
    """Signs the ID, the timestamp and the body."""

    name = "v1a"
    label = "Standard Webhooks (Ed25519)"
    key_type = ED25519

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield one signature for each key."""
        content = request.content
        for each in keys:
            raw = each.key.sign(content)
            yield SIGNATURE, f"v1a,{binascii.b2a_base64(raw, newline=False).decode('ascii')}"
