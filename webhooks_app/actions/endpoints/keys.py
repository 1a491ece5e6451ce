"""Generate, import and store an endpoint's signing keys."""

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TypeAlias

from ... import conf
from ...core.signing import KEYS, SCHEMES, group_by_key_type
from ...core.signing.keys import ES256, RANDOM_BYTES, SECRET, Key, Secret, SecretError, parse_key
from ...core.signing.rfc9421 import is_installed
from ...core.validation import InvalidValue, check_choice
from ...db import transactions
from ...destinations.encryption import encrypt_secret
from ...destinations.key_service import create_key, get_key_service
from ...models import Endpoint, EndpointSecret
from .pasted import trim_value

_NEEDS_LIBRARY = ("rfc9421", "rfc9421-es256")


@dataclass(frozen=True, slots=True)
class NewKeys:
    """An endpoint's new signing keys.

    `secret` cannot be retrieved again. It is None if the receiver verifies only with `public_keys`.
    """

    schemes: tuple[str, ...]
    secret: str | None = field(repr=False)
    public_keys: tuple[str, ...]


def clean_signing(value: object) -> tuple[str, ...]:
    """Validate a list of signature schemes."""
    if not isinstance(value, list | tuple) or not value:
        raise InvalidValue("signing", 'must be a list such as ["v1"]')
    schemes = tuple(
        check_choice(f"signing/{index}", name, tuple(SCHEMES)) for index, name in enumerate(value)
    )
    if len(set(schemes)) != len(schemes):
        raise InvalidValue("signing", "must not repeat a scheme")
    for index, name in enumerate(schemes):
        if name in _NEEDS_LIBRARY and not is_installed():
            raise InvalidValue(
                f"signing/{index}", f"{name} is not available here; ask the operator to install it"
            )
    return schemes


def parse_supplied_key(value: object) -> Key | None:
    """Parse a key that the caller supplied, if any. Error messages never contain the key."""
    try:
        return None if value is None else parse_key(trim_value(value))
    except SecretError as error:
        raise InvalidValue("secret", str(error)) from None


def check_key_compatible(key: Key | None, schemes: Sequence[str]) -> None:
    """Raise InvalidValue if none of the schemes can use the supplied key."""
    kinds = group_by_key_type(schemes).items()
    prefixes = [
        KEYS[kind].PREFIX for kind, names in kinds if kind != ES256 and not _uses_key_service(kind, names)
    ]
    if key is not None and not key.text.startswith(tuple(prefixes)):
        message = f"must start with {' or '.join(prefixes)}" if prefixes else "cannot be given"
        raise InvalidValue("secret", f"{message} for the schemes {', '.join(schemes)}")


def choose_default_schemes(key: Key | None, default: Sequence[str]) -> Sequence[str]:
    """Return the default schemes, or a compatible scheme if they cannot use the supplied key."""
    try:
        check_key_compatible(key, default)
    except InvalidValue:
        return ("v1",) if isinstance(key, Secret) else ("v1a",)
    return default


# Maps each key type to the text to encrypt and the public key, if there is one.
KeyMaterial: TypeAlias = Mapping[str, tuple[str, str | None]]


def generate_keys(public_id: str, schemes: Sequence[str], supplied: Key | None) -> KeyMaterial:
    """Return a key for each key type that the schemes need.

    A key management service can take seconds, so call this before the transaction that stores the keys.
    """
    return {
        kind: _prepare_key(public_id, kind, names, supplied)
        for kind, names in group_by_key_type(schemes).items()
    }


def add_keys(
    endpoint: Endpoint, schemes: Sequence[str], generated: KeyMaterial, *, after: int, now: datetime
) -> NewKeys:
    """Store new keys with versions above `after`. The first scheme's key gets the highest version."""
    secret: str | None = None
    public_keys: list[str] = []
    kinds = list(group_by_key_type(schemes).items())
    for version, (kind, names) in enumerate(reversed(kinds), after + 1):
        text, public = generated[kind]
        if kind == SECRET:
            secret = text
        if public is not None:
            public_keys.insert(0, public)
        EndpointSecret.objects.using(conf.current().DATABASE).create(
            endpoint=endpoint,
            version=version,
            scheme=" ".join(names),
            sealed=encrypt_secret(endpoint.public_id, version, text),
            public_key=public,
            created_at=now,
        )
    return NewKeys(tuple(schemes), secret, tuple(public_keys))


def _uses_key_service(kind: str, names: Sequence[str]) -> bool:
    """Return whether the key management service creates the keys of this type."""
    key_service = get_key_service()
    return key_service is not None and kind != SECRET and set(names) <= set(key_service.schemes)


def _prepare_key(
    public_id: str, kind: str, names: Sequence[str], supplied: Key | None
) -> tuple[str, str | None]:
    if _uses_key_service(kind, names):
        return create_key(public_id)
    generated = KEYS[kind].from_random_bytes(os.urandom(RANDOM_BYTES))
    key = supplied if supplied is not None and supplied.text.startswith(generated.PREFIX) else generated
    return key.text, key.public


def get_current_schemes(keys: Iterable[EndpointSecret]) -> tuple[str, ...]:
    """Return the schemes of the keys that have no expiry time, newest first."""
    current = sorted((key for key in keys if key.expires_at is None), key=lambda key: -key.version)
    return tuple(name for key in current for name in key.scheme.split())


def load_active_keys(endpoint: Endpoint) -> list[EndpointSecret]:
    """Return the endpoint's active keys, newest first, without loading the encrypted key material."""
    alias = conf.current().DATABASE
    rows = EndpointSecret.objects.using(alias).filter(endpoint_id=endpoint.pk).defer("sealed")
    now = transactions.db_now(alias)
    return list(rows.exclude(expires_at__lte=now).order_by("-version"))


def check_receipts(schemes: Sequence[str], *, enabled: bool | None) -> None:
    """Raise InvalidValue if receipts are enabled without a shared secret to sign them with."""
    if enabled and SECRET not in group_by_key_type(schemes):
        message = "requires a shared secret for the receiver to sign with; add v1 to signing"
        raise InvalidValue("receipts", message)
