"""Accept a secret reference in place of a secret."""

from ... import conf
from ...core.secret_references import contains_reference, mark_reference
from ...core.trimming import trim
from ...core.validation import InvalidValue


def clean_secret(path: str, value: str, *, allow_prefix: bool = False) -> str:
    """Return the text to encrypt for a secret or a reference. Raise InvalidValue for a bad reference."""
    if not contains_reference(value):
        return value
    if conf.current().SECRET_RESOLVER is None:
        message = (
            "is a secret reference, but references are not enabled; ask the operator to set SECRET_RESOLVER"
        )
        raise InvalidValue(path, message)
    return mark_reference(path, trim(value), allow_prefix=allow_prefix)
