"""Keys that a service holds (the setting KEY_SERVICE): it signs, and the private half never comes here."""

import logging
from collections.abc import Collection
from functools import lru_cache
from typing import ClassVar, Final, Protocol

from django.utils.module_loading import import_string

from ..conf import current
from ..core.signing import Key, SigningError
from ..core.signing.keys import parse_key, plain_es256, public_text
from ..db.reconnect import close_broken_connections

logger = logging.getLogger("webhooks_app.pipeline")

# What is sealed in place of the key itself.
PREFIX: Final = "service:"


class KeyService(Protocol):
    """What the class in the setting KEY_SERVICE has to offer; it is made once a process, without arguments.

    `schemes` are those whose new keys it makes, such as `rfc9421-es256`.
    """

    schemes: Collection[str]

    def create_key(self, endpoint_id: str) -> tuple[str, bytes]:
        """Return the name of a key for this webhook, and its public half as PEM or DER."""

    def sign(self, name: str, content: bytes) -> bytes:
        """Return the signature of the content: Ed25519, or ECDSA with SHA-256, plain or as DER.

        It is called for every request, outside of transactions, by several threads. Whatever it raises makes
        the attempt fail as `secret_unavailable`, and it is retried without using the retry schedule.
        """


class ServiceKey:
    """A key that the service holds."""

    public: ClassVar = None
    __slots__ = ("_name", "text")

    def __init__(self, name: str) -> None:
        self._name, self.text = name, PREFIX + name

    def sign(self, content: bytes) -> bytes:
        """Have the service sign."""
        path = current().KEY_SERVICE
        if path is None:
            raise SigningError("no_key")
        try:
            return plain_es256(_service(path).sign(self._name, content))
        except Exception as error:  # The class belongs to the project, and can raise anything.
            logger.warning("the key service did not sign: %s", type(error).__name__)
            close_broken_connections()
            raise SigningError("no_answer") from None


def service() -> KeyService | None:
    """Return the host's key service, if there is one."""
    path = current().KEY_SERVICE
    return None if path is None else _service(path)


@lru_cache(maxsize=1)
def _service(path: str) -> KeyService:
    made: KeyService = import_string(path)()
    return made


def create_key(endpoint_id: str) -> tuple[str, str]:
    """Have the service make a key; return the text to seal and the public half as it is shown."""
    held_by = service()
    if held_by is None:
        raise SigningError("no_key")
    name, public = held_by.create_key(endpoint_id)
    return PREFIX + name, public_text(public)


def key_of(text: str) -> Key:
    """Return the key that a sealed text stands for. Raises SecretError."""
    return ServiceKey(text.removeprefix(PREFIX)) if text.startswith(PREFIX) else parse_key(text)
