"""Certificates whose URL stands in the request: fetched like any receiver's answer, and remembered."""

import base64
import logging
import os
import threading
import time
from contextlib import suppress
from hashlib import sha256
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import HashAlgorithm
from django.core.cache import cache

from ...destinations.network import net_options
from ...net.request import Request
from ...net.transport import build_transport
from .base import CertificateUnavailable

logger = logging.getLogger("webhooks_app.inbound")

# Seconds. The provider waits for its answer meanwhile.
PATIENCE: Final = 5.0
KEPT: Final = 86_400.0
MOST: Final = 32
MAX_BYTES: Final = 32_768


# By URL: the key, and when to fetch it again; until that succeeds it stays good. Nothing but what a provider
# has answered gets in, here and in Django's cache, which knows it after a restart.
_keys: dict[str, tuple[rsa.RSAPublicKey, float]] = {}
_fetching = threading.Lock()


def _after_fork() -> None:
    """Another thread may have held the lock."""
    global _fetching
    _fetching = threading.Lock()


os.register_at_fork(after_in_child=_after_fork)


def verify_rsa(url: str, signature: str, content: bytes, algorithm: HashAlgorithm) -> bool:
    """Return True if the certificate's key has signed the content.

    The caller has checked that the URL is the provider's.

    Raises:
        InvalidSignature: another has.
        CertificateUnavailable: the certificate cannot be fetched.
    """
    given = base64.b64decode(signature, validate=True)
    _key(url).verify(given, content, padding.PKCS1v15(), algorithm)
    return True


def _key(url: str) -> rsa.RSAPublicKey:
    known, until = _keys.get(url, (None, 0.0))
    if known is not None and time.monotonic() < until:
        return known
    if found := _cached_key(url):
        return _remember(url, found)
    try:
        return _fetched_key(url)
    except CertificateUnavailable:
        if known is None:
            raise
        return known


def _cached_key(url: str) -> rsa.RSAPublicKey | None:
    with suppress(Exception):  # without the cache it is fetched
        if pem := cache.get(_name(url)):
            return _public_key(pem)
    return None


def _fetched_key(url: str) -> rsa.RSAPublicKey:
    # Anybody can name URLs that lead nowhere: one thread at most waits for an answer, and others go on.
    if not _fetching.acquire(blocking=False):
        raise CertificateUnavailable
    try:
        pem = fetch(url)
        found = _public_key(pem)
    except Exception as error:  # if it is let through as a refusal, the provider may not try again
        told = error if isinstance(error, CertificateUnavailable) else type(error).__name__
        logger.warning("the certificate of a provider cannot be fetched: %s", told)
        raise CertificateUnavailable from error
    finally:
        _fetching.release()
    with suppress(Exception):
        cache.set(_name(url), pem, KEPT)
    return _remember(url, found)


def _remember(url: str, key: rsa.RSAPublicKey) -> rsa.RSAPublicKey:
    _keys[url] = key, time.monotonic() + KEPT
    for oldest in list(_keys)[:-MOST]:  # a copy, for other threads add theirs
        _keys.pop(oldest, None)
    return key


def _name(url: str) -> str:
    return f"webhooks_app:certificate:{sha256(url.encode()).hexdigest()}"


def _public_key(pem: bytes) -> rsa.RSAPublicKey:
    key = x509.load_pem_x509_certificate(pem).public_key()
    if not isinstance(key, rsa.RSAPublicKey):
        raise ValueError("the certificate has no RSA key")
    return key


def fetch(url: str) -> bytes:
    """Return a certificate as PEM. Raises CertificateUnavailable."""
    transport = build_transport(net_options())
    try:
        result = transport.post(
            Request(
                url=url,
                headers=(),
                body=b"",
                connect_timeout=PATIENCE,
                total_timeout=PATIENCE,
                reply_bytes=MAX_BYTES,
                method="GET",
            )
        )
    finally:
        transport.close()
    if not result.ok or not result.body_complete:
        raise CertificateUnavailable(result.error or "its answer is too long")
    return result.body
