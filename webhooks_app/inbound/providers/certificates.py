"""Download and cache the signing certificates that requests refer to, with SSRF protection."""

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

from ...destinations.network import get_net_options
from ...net.request import Request
from ...net.transport import build_transport
from .base import CertificateUnavailable

logger = logging.getLogger("webhooks_app.inbound")

# The provider is waiting for a response during the download.
DOWNLOAD_TIMEOUT_SECONDS: Final = 5.0
CACHE_SECONDS: Final = 86_400.0
MAX_CACHED_KEYS: Final = 32
MAX_BYTES: Final = 32_768


# The public key and refresh time for each URL. A key stays usable until a refresh succeeds. Only successful
# downloads are stored, both here and in Django's cache, which can survive a restart.
_keys: dict[str, tuple[rsa.RSAPublicKey, float]] = {}
_download_lock = threading.Lock()


def _after_fork() -> None:
    """Replace the lock, which another thread may have held during the fork."""
    global _download_lock
    _download_lock = threading.Lock()


os.register_at_fork(after_in_child=_after_fork)


def verify_rsa(url: str, signature: str, content: bytes, algorithm: HashAlgorithm) -> bool:
    """Verify a signature with the certificate at `url`, and return True.

    The caller must check that the URL belongs to the provider.

    Raises:
        InvalidSignature: The signature does not match.
        CertificateUnavailable: The certificate cannot be downloaded.
    """
    decoded = base64.b64decode(signature, validate=True)
    _get_key(url).verify(decoded, content, padding.PKCS1v15(), algorithm)
    return True


def _get_key(url: str) -> rsa.RSAPublicKey:
    cached, refresh_at = _keys.get(url, (None, 0.0))
    if cached is not None and time.monotonic() < refresh_at:
        return cached
    if key := _load_cached_key(url):
        return _cache_in_process(url, key)
    try:
        return _download_key(url)
    except CertificateUnavailable:
        if cached is None:
            raise
        return cached


def _load_cached_key(url: str) -> rsa.RSAPublicKey | None:
    with suppress(Exception):  # If the cache fails, the certificate is downloaded.
        if pem := cache.get(_build_cache_key(url)):
            return _parse_public_key(pem)
    return None


def _download_key(url: str) -> rsa.RSAPublicKey:
    # An attacker can submit URLs that hang, so only one thread downloads and the others do not wait.
    if not _download_lock.acquire(blocking=False):
        raise CertificateUnavailable
    try:
        pem = fetch_certificate(url)
        key = _parse_public_key(pem)
    # Any other exception would cause a 401 response, which the provider might not retry.
    except Exception as error:
        reason = error if isinstance(error, CertificateUnavailable) else type(error).__name__
        logger.warning("Could not download a provider's certificate: %s", reason)
        raise CertificateUnavailable from error
    finally:
        _download_lock.release()
    with suppress(Exception):
        cache.set(_build_cache_key(url), pem, CACHE_SECONDS)
    return _cache_in_process(url, key)


def _cache_in_process(url: str, key: rsa.RSAPublicKey) -> rsa.RSAPublicKey:
    _keys[url] = key, time.monotonic() + CACHE_SECONDS
    for oldest in list(_keys)[:-MAX_CACHED_KEYS]:  # Iterate over a copy, because other threads can add keys.
        _keys.pop(oldest, None)
    return key


def _build_cache_key(url: str) -> str:
    return f"webhooks_app:certificate:{sha256(url.encode()).hexdigest()}"


def _parse_public_key(pem: bytes) -> rsa.RSAPublicKey:
    key = x509.load_pem_x509_certificate(pem).public_key()
    if not isinstance(key, rsa.RSAPublicKey):
        raise ValueError("the certificate has no RSA key")
    return key


def fetch_certificate(url: str) -> bytes:
    """Download a PEM certificate. Raises CertificateUnavailable."""
    transport = build_transport(get_net_options())
    try:
        result = transport.post(
            Request(
                url=url,
                headers=(),
                body=b"",
                connect_timeout=DOWNLOAD_TIMEOUT_SECONDS,
                total_timeout=DOWNLOAD_TIMEOUT_SECONDS,
                reply_bytes=MAX_BYTES,
                method="GET",
            )
        )
    finally:
        transport.close()
    if not result.ok or not result.body_complete:
        raise CertificateUnavailable(result.error or "the response is too large")
    return result.body
