"""The keys of a webhook: new ones for the schemes that it signs by, or one that the caller brings."""

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TypeAlias

from ... import conf
from ...core.faults import Fault, choice
from ...core.signing import KEYS, SCHEMES, key_kinds
from ...core.signing.keys import ES256, RANDOM_BYTES, SECRET, Key, Secret, SecretError, parse_key
from ...core.signing.rfc9421 import is_installed
from ...db import transactions
from ...destinations.key_service import create_key, service
from ...destinations.sealing import seal_secret
from ...models import Endpoint, EndpointSecret
from .pasted import trim_value

_NEEDS_LIBRARY = ("rfc9421", "rfc9421-es256")


@dataclass(frozen=True, slots=True)
class NewKeys:
    """The keys that a webhook signs with from now on.

    `secret` can never be read again; None: the receiver needs none, but verifies with the `public_keys`.
    """

    schemes: tuple[str, ...]
    secret: str | None = field(repr=False)
    public_keys: tuple[str, ...]


def signing(value: object) -> tuple[str, ...]:
    """Return the schemes that a webhook is to sign by."""
    if not isinstance(value, list | tuple) or not value:
        raise Fault("signing", 'must be a list such as ["v1"]')
    schemes = tuple(choice(f"signing/{place}", name, tuple(SCHEMES)) for place, name in enumerate(value))
    if len(set(schemes)) != len(schemes):
        raise Fault("signing", "must not repeat a scheme")
    for place, name in enumerate(schemes):
        if name in _NEEDS_LIBRARY and not is_installed():
            raise Fault(f"signing/{place}", f"{name} is not available here; ask the operator to install it")
    return schemes


def given_key(value: object) -> Key | None:
    """Return the key that a caller brings, if any; a message holds none of it."""
    try:
        return None if value is None else parse_key(trim_value(value))
    except SecretError as error:
        raise Fault("secret", str(error)) from None


def check_fits(key: Key | None, schemes: Sequence[str]) -> None:
    """Raise Fault for a caller's key that none of the schemes could use."""
    kinds = key_kinds(schemes).items()
    prefixes = [KEYS[kind].PREFIX for kind, names in kinds if kind != ES256 and not _is_held(kind, names)]
    if key is not None and not key.text.startswith(tuple(prefixes)):
        told = f"must start with {' or '.join(prefixes)}" if prefixes else "cannot be given"
        raise Fault("secret", f"{told} for the schemes {', '.join(schemes)}")


def schemes_for(key: Key | None, default: Sequence[str]) -> Sequence[str]:
    """Return the schemes of a webhook whose creator names none: the default ones, if its key fits them."""
    try:
        check_fits(key, default)
    except Fault:
        return ("v1",) if isinstance(key, Secret) else ("v1a",)
    return default


# A key as it is sealed, and the public half as it is shown, by kind.
Made: TypeAlias = Mapping[str, tuple[str, str | None]]


def make_keys(public_id: str, schemes: Sequence[str], given: Key | None) -> Made:
    """Return a key for each kind that the schemes need.

    A key service may take seconds for one, so this comes before the transaction that stores them.
    """
    return {kind: _key(public_id, kind, names, given) for kind, names in key_kinds(schemes).items()}


def add_keys(endpoint: Endpoint, schemes: Sequence[str], made: Made, *, after: int, now: datetime) -> NewKeys:
    """Store new keys; versions follow `after`, the first scheme's last."""
    secret: str | None = None
    public_keys: list[str] = []
    kinds = list(key_kinds(schemes).items())
    for version, (kind, names) in enumerate(reversed(kinds), after + 1):
        text, public = made[kind]
        if kind == SECRET:
            secret = text
        if public is not None:
            public_keys.insert(0, public)
        EndpointSecret.objects.using(conf.current().DATABASE).create(
            endpoint=endpoint,
            version=version,
            scheme=" ".join(names),
            sealed=seal_secret(endpoint.public_id, version, text),
            public_key=public,
            created_at=now,
        )
    return NewKeys(tuple(schemes), secret, tuple(public_keys))


def _is_held(kind: str, names: Sequence[str]) -> bool:
    """Whether the key service makes the keys of this kind."""
    held_by = service()
    return held_by is not None and kind != SECRET and set(names) <= set(held_by.schemes)


def _key(public_id: str, kind: str, names: Sequence[str], given: Key | None) -> tuple[str, str | None]:
    if _is_held(kind, names):
        return create_key(public_id)
    made = KEYS[kind].made_from(os.urandom(RANDOM_BYTES))
    key = given if given is not None and given.text.startswith(made.PREFIX) else made
    return key.text, key.public


def schemes_of(keys: Iterable[EndpointSecret]) -> tuple[str, ...]:
    """Return the schemes of the keys that do not end, the newest first."""
    present = sorted((key for key in keys if key.expires_at is None), key=lambda key: -key.version)
    return tuple(name for key in present for name in key.scheme.split())


def live_secrets(endpoint: Endpoint) -> list[EndpointSecret]:
    """Return the rows of the keys that sign now, the newest first, without the keys themselves."""
    alias = conf.current().DATABASE
    rows = EndpointSecret.objects.using(alias).filter(endpoint_id=endpoint.pk).defer("sealed")
    now = transactions.db_now(alias)
    return list(rows.exclude(expires_at__lte=now).order_by("-version"))


def check_receipts(schemes: Sequence[str], *, wanted: bool | None) -> None:
    """Raise Fault for receipts that the receiver could not sign: it needs a secret for that."""
    if wanted and SECRET not in key_kinds(schemes):
        told = "requires a shared secret for the receiver to sign with; add v1 to signing"
        raise Fault("receipts", told)
