"""Check a `webhook-signature` header (Standard Webhooks, "Verifying signatures").

Callers parse the keys and validate the ID and the timestamp, because `verify()` and the inbound provider
accept different formats for them.
"""

import base64
from collections.abc import Iterable, Iterator
from typing import Final

from .standard_keys import StandardKey

# The maximum difference between the signed timestamp and the clock, as in the official libraries.
TOLERANCE_SECONDS: Final = 300
# Only this many signatures in a header are checked. The rest are ignored.
MAX_SIGNATURES: Final = 50


def find_signing_key[K: StandardKey](
    content: bytes, header: str, keys: Iterable[K], *, strict: bool = False
) -> K | None:
    """Return the first key for which `header` has a valid signature, or None.

    Args:
        content: The signed bytes, `id.timestamp.body`.
        strict: Accept only canonical base64, and only whitespace between signatures. By default, a comma
            and a space are also accepted, because servers join repeated headers that way.
    """
    parsed = list(_parse_signatures(header, strict=strict))
    for key in keys:
        signatures = [signature for scheme, signature in parsed if scheme == key.scheme]
        if signatures and key.has_signed(content, signatures):
            return key
    return None


def _parse_signatures(header: str, *, strict: bool) -> Iterator[tuple[str, bytes]]:
    """Yield the scheme and the decoded value of each signature, skipping malformed ones."""
    for part in (header if strict else header.replace(", ", " ")).split()[:MAX_SIGNATURES]:
        scheme, _, encoded = part.partition(",")
        try:
            signature = base64.b64decode(encoded, validate=True)
        except ValueError:
            continue
        if not strict or base64.b64encode(signature).decode() == encoded:
            yield scheme, signature
