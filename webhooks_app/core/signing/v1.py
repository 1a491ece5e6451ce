"""`v1`: HMAC-SHA256 with a shared secret, the scheme of Standard Webhooks that every library verifies."""

import binascii
from collections.abc import Iterator, Sequence

from ..http.headers import SIGNATURE
from .base import SignatureScheme, SigningKey, UnsignedRequest


class StandardHmac(SignatureScheme):
    """Signs the ID, the timestamp and the body."""

    name = "v1"
    label = "Standard Webhooks (HMAC-SHA256)"
    accepts_text_secret = False

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield one signature for each key."""
        content = request.content
        for signing_key in keys:
            signature = signing_key.key.sign(content)
            yield SIGNATURE, f"v1,{binascii.b2a_base64(signature, newline=False).decode('ascii')}"
