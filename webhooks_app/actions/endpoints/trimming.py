"""Trim the whitespace and invisible characters around pasted values, or warn about them."""

import logging
from collections.abc import Mapping
from typing import Any, Final

from ...core.text.trimming import trim

logger = logging.getLogger("webhooks_app.api")

# The number of nested lists and mappings in which strings are trimmed.
_MAX_DEPTH: Final = 2


def trim_value(value: Any, depth: int = _MAX_DEPTH) -> Any:
    """Trim the strings in a value that has not been validated yet. As in Django, passwords are kept as is."""
    if isinstance(value, str):
        return trim(value)
    if depth and isinstance(value, Mapping):
        return {
            key: each if key == "password" else trim_value(each, depth - 1) for key, each in value.items()
        }
    if depth and isinstance(value, list | tuple):
        return [trim_value(each, depth - 1) for each in value]
    return value


def get_padded_id_warning(kind: str, value: str | None) -> str | None:
    """Return a warning if a tenant, partner or identity ID starts or ends with an invisible character."""
    if value is None or trim(value) == value:
        return None
    return (
        f"The {kind} ID {value!r} starts or ends with whitespace or an invisible character. "
        f"It does not match the ID {trim(value)!r}."
    )


def log_padded_id(kind: str, value: str | None) -> None:
    """Log the warning about a padded ID, for actions whose result has no list of warnings."""
    if warning := get_padded_id_warning(kind, value):
        logger.warning("%s", warning)
