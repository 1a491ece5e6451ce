"""`v1`: HMAC-SHA256 with a shared secret, the scheme of Standard Webhooks that every library verifies."""

import binascii
from collections.abc import Iterator, Sequence

from ..headers import SIGNATURE
from .base import Scheme, SigningKey, UnsignedRequest
from .keys import SECRET


def _sign(request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
    content = request.content
    for each in keys:
        raw = each.key.sign(content)
        yield SIGNATURE, f"v1,{binascii.b2a_base64(raw, newline=False).decode('ascii')}"


SCHEME = Scheme("v1", SECRET, _sign)
