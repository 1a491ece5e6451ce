"""`svix`: the `v1` signature, repeated under the header names that Svix uses."""

from collections.abc import Iterator, Sequence

from .base import SigningKey, UnsignedRequest
from .v1 import StandardHmac


class Svix(StandardHmac):
    """Sends both `svix-*` and `webhook-*` headers, so that receivers can read either set."""

    name = "svix"
    label = "Svix"

    def sign(self, request: UnsignedRequest, keys: Sequence[SigningKey]) -> Iterator[tuple[str, str]]:
        """Yield the standard signatures and the three Svix headers."""
        standard = list(super().sign(request, keys))
        yield from standard
        yield "svix-id", request.id
        yield "svix-timestamp", str(request.timestamp)
        yield "svix-signature", " ".join(signature for _, signature in standard)
