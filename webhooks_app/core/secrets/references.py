"""The syntax and the scope of secret references, such as `${vault://billing/api-key}`.

A secret reference names a secret in an external secret store. The reference is encrypted and stored in place
of the secret. It is prefixed with `MARKER`, which no literal secret can contain, so a stored password that
only looks like a reference remains a password.
"""

import re
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple, TypeGuard
from urllib.parse import quote

from ..signing import SigningError
from ..text.texts import translatable
from ..validation import InvalidValue

MARKER: Final = "\x00reference:"
MAX_REFERENCE_LENGTH: Final = 200
# A segment cannot start with a dot or contain an escape, so a name cannot leave its owner's directory.
_SEGMENT: Final = "[A-Za-z0-9_][A-Za-z0-9_.-]*"
PATTERN: Final = rf"\$\{{([a-z][a-z0-9+.-]*)://({_SEGMENT}(?:/{_SEGMENT})*)\}}"
_REFERENCE: Final = re.compile(PATTERN)
_REFERENCE_START: Final = re.compile(r"\$\{\s*[A-Za-z][A-Za-z0-9+.-]*://")


class SecretScope(NamedTuple):
    """The owner and the environment of an endpoint or a topic subscription."""

    tenant_id: str | None
    partner_id: str | None
    environment: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretReference:
    """The argument of the SECRET_RESOLVER function. Look up the secret by `path`.

    Attributes:
        scheme: The text before `://`. The user chooses it.
        name: The text after `://`. The user chooses it, so it is unique only within one owner.
        tenant_id: The tenant that owns the endpoint, if any.
        partner_id: The partner that owns the endpoint, if no tenant does.
        environment: `live` or `test`.
        purpose: `signing_secret`, `header`, `password` or `client_secret`.
        url: The URL that the secret is used for. For a client secret, this is the token URL.
    """

    scheme: str
    name: str
    tenant_id: str | None
    partner_id: str | None
    environment: str
    purpose: str
    url: str

    @property
    def path(self) -> str:
        """The name within its owner's directory, such as `tenants/acme/live/billing/api-key`."""
        if self.tenant_id is not None:
            directory = f"tenants/{_escape(self.tenant_id)}"
        elif self.partner_id is not None:
            directory = f"partners/{_escape(self.partner_id)}"
        else:
            directory = "platform"
        return f"{directory}/{self.environment}/{self.name}"

    def __repr__(self) -> str:
        return f"<SecretReference {self.scheme}://{self.path}>"  # The URL can contain a secret.


def _escape(owner_id: str) -> str:
    """Encode an ID as one path segment.

    Escapes start with `=` instead of `%`, because the secret store's HTTP server would decode `%` escapes.
    """
    return quote(owner_id, safe="").replace(".", "%2E").replace("~", "%7E").replace("%", "=")


@dataclass(frozen=True, slots=True)
class ReferencedKey:
    """A placeholder for a shared signing secret that has not been resolved yet."""

    public: ClassVar = None
    text: str

    def sign(self, content: bytes) -> bytes:
        """Raise SigningError, because the placeholder has no key material."""
        raise SigningError("no_key")


def contains_reference(value: object) -> TypeGuard[str]:
    """Return whether user input is meant as a reference, even if it is malformed."""
    return isinstance(value, str) and _REFERENCE_START.search(value) is not None


def mark_reference(path: str, value: str, *, allow_prefix: bool = False) -> str:
    """Validate a reference and return the text to encrypt. Raise InvalidValue if it is malformed.

    With `allow_prefix`, literal text such as `Bearer ` can precede the reference.
    """
    start = max(0, value.find("${")) if allow_prefix else 0
    if len(value) > MAX_REFERENCE_LENGTH or not _REFERENCE.fullmatch(value, start):
        raise InvalidValue(
            path,
            translatable(
                "must be a secret reference such as {example}, with at most "
                "{limit} characters; each part of the name consists of letters, digits, "
                "underscores, hyphens and dots, and cannot start with a dot or a hyphen",
                example="${vault://billing/api-key}",
                limit=MAX_REFERENCE_LENGTH,
            ),
        )
    return MARKER + value


def is_stored_reference(text: str) -> bool:
    """Return whether a decrypted value is a reference."""
    return text.startswith(MARKER)


def parse_stored_reference(
    text: str, scope: SecretScope, purpose: str, url: str
) -> tuple[str, SecretReference]:
    """Return the literal prefix and the reference in a result of `mark_reference()`."""
    prefix, scheme, name, _ = _REFERENCE.split(text.removeprefix(MARKER))
    return prefix, SecretReference(scheme=scheme, name=name, purpose=purpose, url=url, **scope._asdict())
