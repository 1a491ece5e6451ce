"""Resolve secret references with the function in the SECRET_RESOLVER setting.

A secret reference is the name of a secret in an external store. It is saved instead of the secret itself.
"""

import logging
import re
from dataclasses import dataclass, replace
from typing import Final

from django.utils.module_loading import import_string

from ..conf import current
from ..core.errors.credentials import RESOLVER_UNAVAILABLE, SECRET_INVALID, SECRET_NOT_FOUND
from ..core.http import headers
from ..core.secrets.references import (
    ReferencedKey,
    SecretReference,
    SecretScope,
    is_stored_reference,
    parse_stored_reference,
)
from ..core.signing import SigningKey
from ..core.signing.keys import Secret, SecretError, parse_shared_secret
from .extensions import get_schemes
from .kinds import uses_key_file
from .lookups import CredentialCache, CredentialError

logger = logging.getLogger("webhooks_app.destinations")

CACHE_SECONDS: Final = 60.0
MAX_CREDENTIAL_LENGTH: Final = 16_384
_PRINTABLE: Final = re.compile(r"[ -~]+")
# A resolved value must meet the same rules as one that is entered directly.
_PATTERN_BY_PURPOSE: Final = {"header": headers.VALUE, "password": _PRINTABLE, "client_secret": _PRINTABLE}


def _call_resolver(reference: SecretReference) -> str:
    path = current().SECRET_RESOLVER
    if path is None:
        logger.error('Cannot resolve %r, because WEBHOOKS["SECRET_RESOLVER"] is not set.', reference)
        raise CredentialError(RESOLVER_UNAVAILABLE)
    try:
        value = import_string(path)(reference)
    except Exception as error:  # The project's function can raise anything, and the message can be secret.
        logger.error("SECRET_RESOLVER raised %s for %r.", type(error).__name__, reference)
        raise CredentialError(RESOLVER_UNAVAILABLE) from None
    if value is None:
        logger.warning("SECRET_RESOLVER did not find %r.", reference)
        raise CredentialError(SECRET_NOT_FOUND)
    if not isinstance(value, str):
        logger.error("SECRET_RESOLVER must return a string or None, not %s.", type(value).__name__)
        raise CredentialError(RESOLVER_UNAVAILABLE)
    return value.rstrip("\r\n")  # Secrets that are read from files usually end with a line break.


cache: Final = CredentialCache(
    _call_resolver, cache_seconds=CACHE_SECONDS, outage_detail=RESOLVER_UNAVAILABLE
)


@dataclass(frozen=True, slots=True)
class Resolver:
    """Resolves the references of one endpoint or subscription. Literal values are returned unchanged.

    `deadline` is the `monotonic()` time until which a lookup can wait. If it is None, only cached secrets are
    returned. The methods raise the same exceptions as `CredentialCache.get()`.
    """

    scope: SecretScope
    url: str
    deadline: float | None

    def resolve(self, text: str, purpose: str) -> str:
        """Return the secret that a decrypted value refers to, or the value if it is not a reference."""
        if not is_stored_reference(text):
            return text
        prefix, reference = parse_stored_reference(text, self.scope, purpose, self.url)
        value, pattern = prefix + cache.get(reference, self.deadline), _PATTERN_BY_PURPOSE.get(purpose)
        if purpose == "password" and uses_key_file(self.url):
            pattern = None  # A key file has several lines, and its destination validates it.
        # The secret must not be empty or too long, and must be valid for its purpose.
        if not len(prefix) < len(value) <= MAX_CREDENTIAL_LENGTH or (
            pattern and not pattern.fullmatch(value)
        ):
            raise CredentialError(SECRET_INVALID)
        return value

    def resolve_key(self, signing_key: SigningKey) -> SigningKey:
        """If a signing key is a reference, return a copy that holds the secret. Otherwise, return the key."""
        if not isinstance(signing_key.key, ReferencedKey):
            return signing_key
        text, schemes = self.resolve(signing_key.key.text, "signing_secret").strip(), get_schemes()
        accepts_text = [name in schemes and schemes[name].accepts_text_secret for name in signing_key.schemes]
        # Standard Webhooks libraries always decode a `whsec_` secret. Such a secret can therefore be used as
        # plain text only if all of the key's schemes accept plain text.
        may_be_text = all(accepts_text) if text.startswith(Secret.PREFIX) else any(accepts_text)
        try:
            return replace(signing_key, key=parse_shared_secret(text) if may_be_text else Secret.parse(text))
        except SecretError:
            raise CredentialError(SECRET_INVALID) from None
