"""Convert the names and values in a CSV row or JSON object to the arguments of `register_endpoint()`."""

import ast
import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from ..core.secret_references import contains_reference
from ..core.trimming import trim
from .records import Record

# Spreadsheets write booleans in the user's language, so the German, French and Spanish words are included.
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1", "wahr", "vrai", "verdadero"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0", "falsch", "faux", "falso"), False),
}


def _parse_text(value: object) -> str:
    if isinstance(value, float) and value.is_integer() and abs(value) < 1e15:
        value = int(value)  # Data frames convert integer columns with empty cells to floats.
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise ValueError("must be a string")
    return str(value)


def _parse_boolean(value: object) -> bool:
    result = _BOOLEANS.get(trim(str(value)).lower())
    if result is None:
        raise ValueError("must be true or false")
    return result


def _parse_json(value: object) -> Any:
    """Parse JSON, or the Python literal that the `csv` module writes for a list or a dictionary."""
    if not isinstance(value, str):
        return value
    with suppress(ValueError, RecursionError):
        return json.loads(value)
    try:
        return json.loads(json.dumps(ast.literal_eval(value)))
    except (ValueError, TypeError, SyntaxError, MemoryError, RecursionError):
        raise ValueError("must be valid JSON") from None


def _parse_list(value: object, separators: str = r"[,;|\r\n]") -> list[str]:
    if isinstance(value, str) and not value.startswith("["):
        # PostgreSQL exports an array as {a,b}.
        text = value[1:-1] if value.startswith("{") and value.endswith("}") else value
        value = [item for part in re.split(separators, text) if (item := trim(part).strip('"'))]
    items = _parse_json(value)
    if not isinstance(items, list):
        raise ValueError("must be a list")
    return list(dict.fromkeys(map(_parse_text, items)))


def _parse_names(value: object) -> list[str]:
    """Parse a list of names that cannot contain spaces, such as event types."""
    return _parse_list(value, r"[,;|\s]")


def _parse_headers(value: object) -> list[dict[str, Any]]:
    headers = _parse_json(value)
    if isinstance(headers, dict):
        return [{"name": name, "value": each} for name, each in headers.items()]
    if not isinstance(headers, list) or not all(isinstance(each, dict) for each in headers):
        raise ValueError('must be an object such as {"X-Team": "billing"}')
    return headers


def _parse_secrets(value: object) -> list[str]:
    secrets = _parse_json(value)
    if not isinstance(secrets, list):
        raise ValueError("must be a JSON list")
    return [_parse_text(each) for each in secrets]


_PARSERS: Final[Mapping[str, Callable[[object], Any]]] = {
    **dict.fromkeys(("url", "external_id", "tenant_id", "partner_id", "secret", "description"), _parse_text),
    **dict.fromkeys(("format", "policy"), _parse_text),
    **dict.fromkeys(("environment", "ordering"), lambda value: _parse_text(value).lower()),
    **dict.fromkeys(("filter", "metadata", "rate_limit", "policy_overrides", "authentication"), _parse_json),
    **dict.fromkeys(("events", "signing"), _parse_names),
    **dict.fromkeys(("channels", "identity_ids"), _parse_list),
    **dict.fromkeys(("enabled", "disabled"), _parse_boolean),
    "method": lambda value: _parse_text(value).upper(),
    "headers": _parse_headers,
    "existing_secrets": _parse_secrets,
}
# The keys are normalized headings: in lower case, without spaces, underscores or punctuation.
_FIELDS_BY_HEADING: Final = {
    **{name.replace("_", ""): name for name in _PARSERS},
    **dict.fromkeys(("endpointurl", "targeturl", "webhookurl"), "url"),
    **dict.fromkeys(("eventtypes", "topics"), "events"),
    **dict.fromkeys(("active", "isactive"), "enabled"),
    "id": "external_id",
    "tenant": "tenant_id",
    "partner": "partner_id",
    "secrets": "existing_secrets",
}
# Columns with these normalized headings do not affect delivery, so they are skipped without an error.
_INFORMATIONAL_HEADING: Final = re.compile(r"(note|remark|comment)s?|name|(created|updated|modified)(at|on)?")
# Exports write these placeholders for missing or hidden values. They are rejected as secrets, because anyone
# could guess them and forge a signature.
_PLACEHOLDER_SECRET: Final = re.compile(r"\W*(none|null|nan|n/a|undefined|redacted)\W*|[-*•]+", re.IGNORECASE)


def _normalize_heading(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading).lower()


def is_unknown_heading(heading: str) -> bool:
    """Return whether a heading names neither a field nor an informational column such as `notes`."""
    return find_field(heading) is None and not _INFORMATIONAL_HEADING.fullmatch(_normalize_heading(heading))


def find_field(heading: str) -> str | None:
    """Return the field for a heading, ignoring case, spaces and punctuation."""
    return _FIELDS_BY_HEADING.get(_normalize_heading(heading))


def build_record(location: str, cells: Iterable[tuple[str, object]]) -> Record:
    """Build a record from (heading, value) pairs. Unknown headings and empty values are skipped."""
    record = Record(location)
    for heading, value in cells:
        name = find_field(heading)
        # An empty `enabled` cell could mean enabled or disabled, so it is reported as an error.
        if name is None or (value in (None, "") and name != "enabled"):
            continue
        try:
            parsed = _PARSERS[name](value)
        except ValueError as error:
            record.errors.append(f"{heading}: {error}")
            continue
        if name == "disabled":
            name, parsed = "enabled", not parsed
        elif name == "secret" and not (parsed.startswith("whsk_") or contains_reference(parsed)):
            # Only a private key (`whsk_`) or a reference to a secret store is passed as `secret`.
            name, parsed = "existing_secrets", [parsed]
        # Several headings can name the same field, such as `enabled` and `active`.
        if record.fields.setdefault(name, parsed) != parsed:
            record.errors.append(f"{heading}: contradicts another column for the same field")
    secrets = record.fields.get("existing_secrets", ())
    if any(map(contains_reference, secrets)):
        record.errors.append("secrets: cannot contain a reference; put it in the column secret")
    if any(map(_PLACEHOLDER_SECRET.fullmatch, secrets)):
        record.errors.append("secret: is a placeholder for a missing or hidden value; export the real secret")
    return record
