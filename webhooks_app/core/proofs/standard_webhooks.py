"""Check a `webhook-signature` header (Standard Webhooks 1.0.0, "Verifying signatures").

Callers parse the keys and validate the ID and the timestamp, because `verify()` and the inbound provider
accept different formats for them.
"""

import base64
import hmac
from collections.abc import Callable, Iterator, Sequence
from typing import Final

# The maximum difference between the signed timestamp and the clock, as in the official libraries.
TOLERANCE_SECONDS: Final = 300
# Only this many signatures in a header are checked. The rest are ignored.
MAX_SIGNATURES: Final = 50


def find_valid_scheme(
    content: bytes,
    header: str,
    *,
    hmac_signers: Sequence[Callable[[bytes], bytes]],
    ed25519_verifiers: Sequence[Callable[[bytes, bytes], bool]] = (),
    strict: bool = False,
) -> str | None:
    """Return the scheme of the first valid signature in `header`, or None.

    Args:
        content: The signed bytes, `id.timestamp.body`.
        hmac_signers: For each `v1` secret, a function that returns the HMAC of the content.
        ed25519_verifiers: For each `v1a` public key, a function that takes a signature and the content.
        strict: Accept only canonical base64, and only whitespace between signatures. By default, a comma
            and a space are also accepted, because servers join repeated headers that way.
    """
    expected = [sign(content) for sign in hmac_signers]
    for scheme, signature in _parse_signatures(header, strict=strict):
        if scheme == "v1" and any(hmac.compare_digest(digest, signature) for digest in expected):
            return scheme
        if scheme == "v1a" and any(verify(signature, content) for verify in ed25519_verifiers):
            return scheme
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
