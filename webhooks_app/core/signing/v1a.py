"""`v1a`: Ed25519 over the same content as `v1`; the receiver needs no secret, only the public key."""

import binascii
from collections.abc import Iterator, Sequence

from ..headers import SIGNATURE
from .base import Scheme, SigningKey, UnsignedRequest
from .keys import ED25519


def _sign(request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
    content = request.content
    for each in keys:
        raw = each.key.sign(content)
        yield SIGNATURE, f"v1a,{binascii.b2a_base64(raw, newline=False).decode('ascii')}"


SCHEME = Scheme("v1a", ED25519, _sign)
