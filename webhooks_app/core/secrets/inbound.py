"""Parse the `INBOUND_SECRETS` setting, which holds the signing secrets of inbound providers."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from ..text.trimming import trim

# An account's name as it appears in the inbound URL: `provider` or `provider/tenant`.
NAME: Final = re.compile(r"[a-z0-9-]{1,64}(/[^/\x00]{1,128})?")


@dataclass(frozen=True, slots=True)
class ProviderAccount:
    """A provider account's signing secrets. An account has several secrets during a rotation.

    `scheme` names the provider whose signature scheme the account uses. A sandbox gets only test events,
    which are therefore handled like live ones.
    """

    scheme: str
    secrets: tuple[str, ...] = field(repr=False)
    is_sandbox: bool = False


def parse_account(name: str, value: Any) -> ProviderAccount:
    """Parse one entry: a secret, a list of secrets, or a dict with `scheme`, `secrets` and `sandbox`.

    Raises TypeError or ValueError if the entry is invalid.
    """
    scheme = name.partition("/")[0]
    is_sandbox = False
    if isinstance(value, Mapping):
        if value.keys() - {"sandbox"} != {"scheme", "secrets"} or not isinstance(value["scheme"], str):
            raise ValueError(f'must have "scheme" and "secrets" for {name}')
        is_sandbox = value.get("sandbox", False)
        if not isinstance(is_sandbox, bool):
            raise TypeError(f'must have True or False as "sandbox" for {name}')
        scheme = value["scheme"]
        value = value["secrets"]
    secrets = value if isinstance(value, list | tuple) else [value]
    # None usually comes from an unset environment variable. Missing and empty secrets are ignored.
    if not all(isinstance(each, str | None) for each in secrets):
        raise TypeError(f"must have a secret or a list of secrets for {name}")
    trimmed = tuple(trim(secret) for secret in secrets if secret and trim(secret))
    return ProviderAccount(scheme, trimmed, is_sandbox)


def parse_accounts(value: Any) -> Mapping[str, ProviderAccount] | str:
    """Parse the setting, returning a dotted path unchanged. Raises TypeError or ValueError."""
    if isinstance(value, str) and value:
        return value
    if not isinstance(value, Mapping):
        raise TypeError("must be a dict that maps providers to secrets, or the dotted path of a function")
    for name in value:
        if not isinstance(name, str) or not NAME.fullmatch(name):
            raise ValueError(
                "keys must be provider names as in the inbound URL: stripe, or stripe/acme for a tenant"
            )
    return {name: parse_account(name, secrets) for name, secrets in value.items()}
