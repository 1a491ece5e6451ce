"""Encrypt and decrypt stored secrets with the keys in MASTER_KEYS.

Each encrypted column has an encrypt function and a decrypt function. The associated data (AAD) identifies the
table, column and row, so a value that is copied to another endpoint, secret version or header cannot be
decrypted.
"""

import os
from functools import lru_cache
from typing import Final

from ..conf import current
from ..core.secrets.encryption import KEY_BYTES, NONCE_BYTES, EncryptionError, Fingerprints, Keyring, aad
from ..exceptions import ConfigurationError

# The name of the secret field in each section of an endpoint's `authentication`.
CREDENTIAL_FIELDS: Final = {"client_certificate": "key", "oauth": "client_secret", "login": "password"}


def get_keyring() -> Keyring:
    """Return the keyring. Its first key encrypts, and all of its keys can decrypt.

    Raises EncryptionError (`bad_key`) if MASTER_KEYS is empty.
    """
    return _build_keyring(current().encryption_keys)


@lru_cache(maxsize=4)
def _build_keyring(keys: tuple[bytes, ...]) -> Keyring:
    return Keyring(keys)


def get_fingerprints(purpose: str) -> Fingerprints:
    """Return the object that computes and verifies keyed fingerprints for a purpose.

    If there is no master key, each process uses a random key and recognizes only its own fingerprints.
    """
    return _build_fingerprints(current().encryption_keys, purpose)


@lru_cache(maxsize=4)
def _build_fingerprints(keys: tuple[bytes, ...], purpose: str) -> Fingerprints:
    return Fingerprints(keys or (os.urandom(KEY_BYTES),), purpose)


def encrypt_secret(endpoint_public_id: str, version: int, secret: str) -> str:
    """Encrypt a signing secret. Raises ConfigurationError if MASTER_KEYS is empty."""
    return _encrypt(secret, _build_secret_aad(endpoint_public_id, version))


def decrypt_secret(endpoint_public_id: str, version: int, encrypted: str) -> str:
    """Decrypt a signing secret. Raises EncryptionError."""
    return _decrypt(encrypted, _build_secret_aad(endpoint_public_id, version))


def encrypt_header(endpoint_public_id: str, name: str, value: str) -> str:
    """Encrypt the value of a secret header. Raises ConfigurationError."""
    return _encrypt(value, _build_header_aad(endpoint_public_id, name))


def decrypt_header(endpoint_public_id: str, name: str, encrypted: str) -> str:
    """Decrypt the value of a secret header. Raises EncryptionError."""
    return _decrypt(encrypted, _build_header_aad(endpoint_public_id, name))


def encrypt_credential(endpoint_public_id: str, name: str, value: str) -> str:
    """Encrypt a private key, client secret or password. Raises ConfigurationError."""
    return _encrypt(value, _build_credential_aad(endpoint_public_id, name))


def decrypt_credential(endpoint_public_id: str, name: str, encrypted: str) -> str:
    """Decrypt a private key, client secret or password. Raises EncryptionError."""
    return _decrypt(encrypted, _build_credential_aad(endpoint_public_id, name))


def encrypt_inbound_request(event_id: str, value: str) -> str:
    """Encrypt the headers and URLs of a request from a provider. Raises ConfigurationError."""
    return _encrypt(value, _build_request_aad(event_id))


def decrypt_inbound_request(event_id: str, encrypted: str) -> str:
    """Decrypt the headers and URLs of a request from a provider. Raises EncryptionError."""
    return _decrypt(encrypted, _build_request_aad(event_id))


def _build_request_aad(event_id: str) -> bytes:
    return aad("webhooks_app_inboundevent", "unparsed_request", event_id)


def _build_credential_aad(endpoint_public_id: str, name: str) -> bytes:
    return aad("webhooks_app_endpoint", "authentication", f"{endpoint_public_id}/{name}")


def _build_secret_aad(endpoint_public_id: str, version: int) -> bytes:
    return aad("webhooks_app_endpointsecret", "sealed", f"{endpoint_public_id}/{version}")


def _build_header_aad(endpoint_public_id: str, name: str) -> bytes:
    return aad("webhooks_app_endpoint", "headers", f"{endpoint_public_id}/{name.lower()}")


def require_keyring() -> Keyring:
    """Return the keyring for encryption. Raises ConfigurationError if MASTER_KEYS is empty."""
    try:
        return get_keyring()
    except EncryptionError:
        message = 'WEBHOOKS["MASTER_KEYS"] is empty, so secrets cannot be encrypted; see `manage.py check`'
        raise ConfigurationError(message) from None


def _encrypt(plaintext: str, associated_data: bytes) -> str:
    return require_keyring().encrypt(plaintext.encode(), associated_data, os.urandom(NONCE_BYTES))


def _decrypt(encrypted: str, associated_data: bytes) -> str:
    return get_keyring().decrypt(encrypted, associated_data).decode()
