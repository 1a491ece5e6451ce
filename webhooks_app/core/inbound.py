"""Whose webhooks we take, and what they are signed with: the setting INBOUND_SECRETS."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from .trimming import trim

# As in the URL: a provider, or one at a tenant.
NAME: Final = re.compile(r"[a-z0-9-]{1,64}(/[^/\x00]{1,128})?")


@dataclass(frozen=True, slots=True)
class Account:
    """What a provider signs with; during a rotation several secrets.

    `scheme`: the provider in whose way it signs.
    """

    scheme: str
    secrets: tuple[str, ...] = field(repr=False)


def account_of(name: str, value: Any) -> Account:
    """Return what is written of one provider: a secret, several, or a dict with `scheme` and `secrets`.

    Raises TypeError or ValueError.
    """
    scheme = name.partition("/")[0]
    if isinstance(value, Mapping):
        if value.keys() != {"scheme", "secrets"} or not isinstance(value["scheme"], str):
            raise ValueError(f'must have "scheme" and "secrets" for {name}')
        scheme, value = value["scheme"], value["secrets"]
    secrets = value if isinstance(value, list | tuple) else [value]
    # None: the variable of the environment that it is read from is not set. An empty secret verifies nothing.
    if not all(isinstance(each, str | None) for each in secrets):
        raise TypeError(f"must have a secret or a list of secrets for {name}")
    return Account(scheme, tuple(trim(secret) for secret in secrets if secret and trim(secret)))


def accounts_of(value: Any) -> Mapping[str, Account] | str:
    """Read the setting; the path of a function stays one. Raises TypeError or ValueError."""
    if isinstance(value, str) and value:
        return value
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict that maps providers to secrets, or the dotted path of a function")
    for name in value:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise ValueError(
                "must use the provider names from the URL as keys, such as stripe, or stripe/acme for a tenant"
            )
    return {name: account_of(name, secrets) for name, secrets in value.items()}
