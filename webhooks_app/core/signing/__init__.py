"""The built-in signature schemes."""

from collections.abc import Mapping, Sequence
from typing import Final

from ..http.headers import SIGNATURE
from . import django_webhook, rfc9421, sha256, svix, v1, v1a, v2a
from .base import Headers, SignatureScheme, SigningError, SigningKey, UnsignedRequest
from .keys import KEY_CLASSES, PLACEHOLDER_KEY, Key

SCHEMES: Final[Mapping[str, SignatureScheme]] = {
    scheme.name: scheme
    for scheme in (
        v1.StandardHmac(),
        v1a.StandardEd25519(),
        v2a.StandardEd25519Digest(),
        sha256.BodyHmac(),
        rfc9421.MessageSignature(),
        rfc9421.Es256MessageSignature(),
        svix.Svix(),
        django_webhook.DjangoWebhook(),
    )
}


def sign_request(
    request: UnsignedRequest, keys: Sequence[SigningKey], schemes: Mapping[str, SignatureScheme] = SCHEMES
) -> Headers:
    """Return the signature headers for every scheme of `keys`, which must be ordered newest first.

    Standard Webhooks signatures share one header and are separated by spaces. Other repeated headers are
    joined with commas. Raises SigningError if there is no key or signing fails.
    """
    if not keys:
        raise SigningError("no_key")
    keys_by_scheme: dict[str, list[SigningKey]] = {}
    for key in keys:
        for name in key.schemes:
            scheme_keys = keys_by_scheme.setdefault(name, [])
            if key.key is not PLACEHOLDER_KEY:
                scheme_keys.append(key)
    headers: dict[str, str] = {}
    for scheme, scheme_keys in keys_by_scheme.items():
        if scheme not in schemes:
            raise SigningError("unknown_scheme")
        signature_headers = schemes[scheme].sign(request, scheme_keys)
        for name, value in (
            signature_headers.items() if hasattr(signature_headers, "items") else signature_headers
        ):
            # Several keys or schemes can produce the same header. Append each value that the header does not
            # have yet.
            if headers.setdefault(name, value) != value:
                separator = " " if name == SIGNATURE else ", "
                if value not in headers[name].split(separator):
                    headers[name] += separator + value
    return tuple(headers.items())


__all__ = [
    "KEY_CLASSES",
    "SCHEMES",
    "Key",
    "SignatureScheme",
    "SigningError",
    "SigningKey",
    "UnsignedRequest",
    "sign_request",
]
