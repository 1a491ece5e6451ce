"""Lenient readers for JSON columns that may have been edited manually. Malformed values are ignored.

The delivery pipeline is stricter: an endpoint with malformed headers receives nothing until they are fixed.
"""

from collections.abc import Mapping
from typing import Any

from .faults import Fault
from .formats import FORMATS
from .rate import parse_rate


def texts(value: object) -> list[str]:
    """Return the strings in a list."""
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []


def texts_or_none(value: object) -> list[str] | None:
    """Return the strings in a list. Return None only for null, which means no filter."""
    return None if value is None else texts(value)


def members(value: object) -> dict[str, Any]:
    """Return `value` if it is a dict, or an empty dict otherwise."""
    return value if isinstance(value, dict) else {}


def headers(value: object) -> list[dict[str, Any]]:
    """Return the entries of a list that have a name."""
    entries = value if isinstance(value, list) else []
    return [entry for entry in entries if isinstance(entry, dict) and isinstance(entry.get("name"), str)]


def authentication(value: object) -> dict[str, Any] | None:
    """Return an endpoint's well-formed authentication settings, or None if it has none."""
    parsed = members(value)
    objects = {
        name: parsed[name] for name in ("client_certificate", "oauth", "login") if members(parsed.get(name))
    }
    text = parsed.get("ca_certificates")
    return {**objects, **({"ca_certificates": text} if isinstance(text, str) else {})} or None


def pairs(value: object) -> list[list[Any]]:
    """Return the two-item lists in a list."""
    entries = value if isinstance(value, list) else []
    return [entry for entry in entries if isinstance(entry, list) and len(entry) == 2]


def spans(value: object) -> list[list[float]]:
    """Return the numeric (start, end) pairs in a list."""
    return [pair for pair in pairs(value) if all(isinstance(end, int | float) for end in pair)]


def formats(value: object) -> list[dict[str, Any]]:
    """Return the entries of a format history that have a start time and a known format."""
    entries = value if isinstance(value, list) else []
    return [_normalize_format(entry) for entry in entries if isinstance(entry, dict) and _is_format(entry)]


def _normalize_format(entry: Mapping[str, Any]) -> dict[str, Any]:
    mode = entry.get("payload_mode")
    return {
        **entry,
        # An unknown mode falls back to "thin", so that it cannot expose personal data.
        "payload_mode": mode if mode in ("fat", "snapshot") else "thin",
        "source": entry.get("source", ""),
        "fields": texts(entry.get("fields")),
        "acknowledged_fields": texts(entry.get("acknowledged_fields")),
    }


def formats_or_none(value: object) -> list[dict[str, Any]] | None:
    """Return the valid entries of a format history. Return None only for null."""
    return None if value is None else formats(value)


def _is_format(entry: Mapping[str, Any]) -> bool:
    since, source = entry.get("since"), entry.get("source", "")
    is_number = isinstance(since, int | float) and not isinstance(since, bool)
    return is_number and isinstance(source, str) and entry.get("format") in tuple(FORMATS)


def rate(value: object) -> Mapping[str, Any] | None:
    """Return a rate limit including its burst. An invalid value means no limit, as in the pipeline."""
    try:
        parsed = parse_rate(value)
    except Fault:
        return None
    return None if parsed is None else {"burst": parsed.burst, **members(value)}
