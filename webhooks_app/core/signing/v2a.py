"""`v2a`: Ed25519 over a digest that includes the endpoint's ID. The receiver needs no secret."""

import binascii
import hashlib
from collections.abc import Iterator, Sequence

from ..http.headers import SIGNATURE
from .base import SignatureScheme, SigningKey, UnsignedRequest
from .keys import ED25519


def compute_digest(endpoint_id: str, content: bytes) -> bytes:
    """Return the bytes that are signed. `content` is the signed content of `v1`."""
    return hashlib.sha256(b"%b.%b" % (endpoint_id.encode(), content)).digest()


class StandardEd25519Digest(SignatureScheme):
    """Signs the endpoint's ID, the event's ID, the timestamp and the body."""

    name = "v2a"
    label = "Standard Webhooks (Ed25519)"
    key_type = ED25519

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield one signature for each key."""
        digest = compute_digest(request.endpoint.id, request.content)
        for signing_key in keys:
            signature = signing_key.key.sign(digest)
            yield SIGNATURE, f"v2a,{binascii.b2a_base64(signature, newline=False).decode('ascii')}"
