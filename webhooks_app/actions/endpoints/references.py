"""Accept a secret reference in place of a secret.

A secret reference, such as `${vault://billing/api-key}`, names a secret in an external store. The function in
the SECRET_RESOLVER setting looks the secret up when it is needed.
"""

from ... import conf
from ...core.secrets.references import contains_reference, mark_reference
from ...core.text.trimming import trim


def is_reference(value: object) -> bool:
    """Return whether input is meant as a reference. Without SECRET_RESOLVER, all credentials are literal."""
    return contains_reference(value) and conf.current().SECRET_RESOLVER is not None


def clean_secret(path: str, value: str, *, allow_prefix: bool = False) -> str:
    """Return the text to encrypt for a secret or a reference. Raise InvalidValue for a bad reference."""
    if not is_reference(value):
        return value
    return mark_reference(path, trim(value), allow_prefix=allow_prefix)
