"""Lenient readers for JSON columns that may have been edited manually. Malformed values are ignored.

The delivery pipeline is stricter: an endpoint with malformed headers gets no requests until they are fixed.
"""

from collections.abc import Mapping
from typing import Any

from ..formats import FORMATS
from ..retries.rate import parse_rate
from ..validation import InvalidValue


def read_strings(value: object) -> list[str]:
    """Return the strings in a list."""
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []


def read_optional_strings(value: object) -> list[str] | None:
    """Return the strings in a list. Return None only for null, which means no filter."""
    return None if value is None else read_strings(value)


def read_object(value: object) -> dict[str, Any]:
    """Return `value` if it is a dict, or an empty dict otherwise."""
    return value if isinstance(value, dict) else {}


def read_headers(value: object) -> list[dict[str, Any]]:
    """Return the entries of a list that have a name."""
    entries = value if isinstance(value, list) else []
    return [entry for entry in entries if isinstance(entry, dict) and isinstance(entry.get("name"), str)]


def read_authentication(value: object) -> dict[str, Any] | None:
    """Return an endpoint's well-formed authentication settings, or None if it has none."""
    parsed = read_object(value)
    objects = {
        name: parsed[name]
        for name in ("client_certificate", "oauth", "login")
        if read_object(parsed.get(name))
    }
    strings = {
        name: parsed[name]
        for name in ("ca_certificates", "role_arn", "external_id")
        if isinstance(parsed.get(name), str)
    }
    return {**objects, **strings} or None


def read_pairs(value: object) -> list[list[Any]]:
    """Return the two-item lists in a list."""
    entries = value if isinstance(value, list) else []
    return [entry for entry in entries if isinstance(entry, list) and len(entry) == 2]


def read_spans(value: object) -> list[list[float]]:
    """Return the numeric (start, end) pairs in a list."""
    return [pair for pair in read_pairs(value) if all(isinstance(end, int | float) for end in pair)]


def read_formats(value: object) -> list[dict[str, Any]]:
    """Return the entries of a format history that have a start time and a known format.

    An endpoint's format history lists the formats that it has used, each with the time from which it applied.
    """
    entries = value if isinstance(value, list) else []
    return [_normalize_format(entry) for entry in entries if isinstance(entry, dict) and _is_format(entry)]


def _normalize_format(entry: Mapping[str, Any]) -> dict[str, Any]:
    mode = entry.get("payload_mode")
    return {
        **entry,
        # An unknown mode falls back to "thin", so that it cannot expose personal data.
        "payload_mode": mode if mode in ("fat", "snapshot") else "thin",
        "source": entry.get("source", ""),
        "fields": read_strings(entry.get("fields")),
        "acknowledged_fields": read_strings(entry.get("acknowledged_fields")),
    }


def read_optional_formats(value: object) -> list[dict[str, Any]] | None:
    """Return the valid entries of a format history. Return None only for null."""
    return None if value is None else read_formats(value)


def _is_format(entry: Mapping[str, Any]) -> bool:
    since, source = entry.get("since"), entry.get("source", "")
    is_number = isinstance(since, int | float) and not isinstance(since, bool)
    name = entry.get("format")
    # An entry for a custom format stays valid even if its class is no longer configured. If the entry were
    # ignored, the endpoint would receive events in a different format.
    is_known = isinstance(name, str) and (name in FORMATS or entry.get("custom") is True)
    return is_number and isinstance(source, str) and is_known


def read_rate(value: object) -> Mapping[str, Any] | None:
    """Return a rate limit including its burst. An invalid value means no limit, as in the pipeline."""
    try:
        parsed = parse_rate(value)
    except InvalidValue:
        return None
    return None if parsed is None else {"burst": parsed.burst, **read_object(value)}
