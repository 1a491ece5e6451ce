"""`v1a`: Ed25519 over the same content as `v1`. Standard Webhooks has deprecated it in favor of `v2a`."""

import binascii
from collections.abc import Iterator, Sequence

from ..http.headers import SIGNATURE
from .base import SignatureScheme, SigningKey, UnsignedRequest
from .keys import ED25519


class StandardEd25519(SignatureScheme):
    """Signs the ID, the timestamp and the body."""

    name = "v1a"
    label = "Older Standard Webhooks (Ed25519)"
    key_type = ED25519

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield one signature for each key."""
        content = request.content
        for signing_key in keys:
            signature = signing_key.key.sign(content)
            yield SIGNATURE, f"v1a,{binascii.b2a_base64(signature, newline=False).decode('ascii')}"
