"""Signing with an external key service (the KEY_SERVICE setting), which never exposes private keys."""

import logging
from collections.abc import Collection
from functools import lru_cache
from typing import ClassVar, Final, Protocol

from django.utils.module_loading import import_string

from ..conf import current
from ..core.secrets.references import ReferencedKey, is_stored_reference
from ..core.signing import Key, SigningError
from ..core.signing.keys import decode_stored_key, format_public_key, to_raw_es256
from ..db.reconnect import close_broken_connections

logger = logging.getLogger("webhooks_app.pipeline")

# This prefix and the key's name are stored instead of the private key.
PREFIX: Final = "service:"


class KeyService(Protocol):
    """The interface for the KEY_SERVICE class. It is instantiated once per process, without arguments.

    `schemes` lists the signature schemes for which the service creates keys, such as `rfc9421-es256`.
    """

    schemes: Collection[str]

    def create_key(self, endpoint_id: str) -> tuple[str, bytes]:
        """Create a key for an endpoint. Return its name and its public key as PEM or DER."""

    def sign(self, name: str, content: bytes) -> bytes:
        """Sign the content with Ed25519, or with ECDSA and SHA-256 (raw or DER-encoded).

        This method is called for every request, from several threads and outside of transactions. Any
        exception fails the attempt with `secret_unavailable`. The delivery is then retried, and the failure
        does not use up a step of its retry schedule.
        """


class ServiceKey:
    """A reference to a key in the key service."""

    public: ClassVar = None
    __slots__ = ("_name", "text")

    def __init__(self, name: str) -> None:
        self._name, self.text = name, PREFIX + name

    def sign(self, content: bytes) -> bytes:
        """Sign the content with the key service. Raises SigningError."""
        path = current().KEY_SERVICE
        if path is None:
            raise SigningError("no_key")
        try:
            return to_raw_es256(_load_service(path).sign(self._name, content))
        except Exception as error:  # The class belongs to the project, and can raise anything.
            logger.warning("The key service failed to sign a request: it raised %s.", type(error).__name__)
            close_broken_connections()
            raise SigningError("no_answer") from None


def get_key_service() -> KeyService | None:
    """Return the configured key service, or None."""
    path = current().KEY_SERVICE
    return None if path is None else _load_service(path)


@lru_cache(maxsize=1)
def _load_service(path: str) -> KeyService:
    instance: KeyService = import_string(path)()
    return instance


def create_key(endpoint_id: str) -> tuple[str, str]:
    """Create a key in the service. Return the reference to store and the formatted public key."""
    key_service = get_key_service()
    if key_service is None:
        raise SigningError("no_key")
    name, public_key = key_service.create_key(endpoint_id)
    return PREFIX + name, format_public_key(public_key)


def load_key(text: str) -> Key:
    """Return the key or key reference for a decrypted secret. Raises SecretError."""
    if is_stored_reference(text):
        return ReferencedKey(text)
    return ServiceKey(text.removeprefix(PREFIX)) if text.startswith(PREFIX) else decode_stored_key(text)
