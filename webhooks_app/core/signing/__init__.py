"""Signature schemes. To add a scheme, write a module and register it in `SCHEMES`."""

from collections.abc import Mapping, Sequence
from typing import Final

from ..headers import SIGNATURE
from . import rfc9421, sha256, v1, v1a
from .base import Headers, Scheme, SigningError, SigningKey, UnsignedRequest
from .keys import KEYS, Key

SCHEMES: Final[Mapping[str, Scheme]] = {
    each.name: each for each in (v1.SCHEME, v1a.SCHEME, sha256.SCHEME, rfc9421.ED25519, rfc9421.ES256)
}


def sign_request(request: UnsignedRequest, keys: Sequence[SigningKey]) -> Headers:
    """Return the signature headers for every scheme of `keys`, which must be ordered newest first.

    Standard Webhooks signatures share one header and are separated by spaces. Other repeated headers are
    joined with commas. Raises SigningError if there is no key or signing fails.
    """
    if not keys:
        raise SigningError("no_key")
    by_scheme: dict[str, list[SigningKey]] = {}
    for key in keys:
        for name in key.schemes:
            by_scheme.setdefault(name, []).append(key)
    headers: dict[str, str] = {}
    for scheme, scheme_keys in by_scheme.items():
        for name, value in _get_scheme(scheme).sign(request, scheme_keys):
            if headers.setdefault(name, value) != value:
                headers[name] += (" " if name == SIGNATURE else ", ") + value
    return tuple(headers.items())


def group_by_key_type(schemes: Sequence[str]) -> dict[str, list[str]]:
    """Group schemes by the type of key that they need, preserving their order."""
    kinds: dict[str, list[str]] = {}
    for name in schemes:
        kinds.setdefault(_get_scheme(name).key_type, []).append(name)
    return kinds


def new_key(schemes: Sequence[str], random: bytes) -> Key:
    """Generate a key for schemes that use the same key type."""
    (kind,) = group_by_key_type(schemes)
    return KEYS[kind].from_random_bytes(random)


def _get_scheme(name: str) -> Scheme:
    scheme = SCHEMES.get(name)
    if scheme is None:
        raise SigningError("unknown_scheme")
    return scheme


__all__ = [
    "KEYS",
    "SCHEMES",
    "Key",
    "SigningError",
    "SigningKey",
    "UnsignedRequest",
    "group_by_key_type",
    "new_key",
    "sign_request",
]
