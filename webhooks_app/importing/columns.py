"""Convert the names and values in a CSV row or JSON object to the fields of a new endpoint."""

import re
from collections.abc import Collection, Iterable
from typing import Any, Final

from ..actions.endpoints.declarations import CREATION_FIELDS
from ..core.secrets.references import contains_reference
from ..core.text import cells
from .records import Record
from .spreadsheets import read_cell

_PARSERS: Final = {
    # An import cannot show the token of a pull endpoint.
    **{name: field.parse for name, field in CREATION_FIELDS.items() if field.parse and name != "pull"},
    "disabled": cells.parse_boolean,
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
# Columns with these normalized headings do not affect delivery, so they are skipped without an error. pandas
# calls its row numbers "index" or "Unnamed: 0".
_INFORMATIONAL_HEADING: Final = re.compile(
    r"(note|remark|comment)s?|name|(created|updated|modified)(at|on)?|index|unnamed0\d?"
)
_OWNER_FIELDS: Final = ("tenant_id", "partner_id")


def _normalize_heading(heading: str) -> str:
    return re.sub(r"[\W_]", "", heading).lower()


def is_unknown_heading(heading: str) -> bool:
    """Return whether a heading names neither a field nor an informational column such as `notes`."""
    return find_field(heading) is None and not _INFORMATIONAL_HEADING.fullmatch(_normalize_heading(heading))


def find_field(heading: str) -> str | None:
    """Return the field for a heading, ignoring case, spaces and punctuation."""
    return _FIELDS_BY_HEADING.get(_normalize_heading(heading))


def build_record(
    location: str, pairs: Iterable[tuple[str, Any]], *, is_csv: bool, verbatim: Collection[str]
) -> Record:
    """Build a record from (heading, value) pairs. Unknown headings and missing values are skipped.

    The values of the fields in `verbatim` are taken as they are written.
    """
    record = Record(location)
    null_owner_headings = []
    for heading, value in pairs:
        if (name := find_field(heading)) is None:
            continue
        # Only CSV needs a word for a missing value.
        is_null_word = is_csv and name not in verbatim and _is_null_word(name, value)
        if is_null_word and name in _OWNER_FIELDS:
            null_owner_headings.append(heading)
        # An empty `enabled` cell could mean enabled or disabled, so it is reported as an error.
        if (is_null_word or cells.is_missing(value)) and name != "enabled":
            continue
        try:
            if name in verbatim:
                parsed = cells.VERBATIM_PARSERS.get(_PARSERS[name], _PARSERS[name])(value)
            else:
                parsed = _parse_value(record, name, value, is_csv=is_csv)
        except ValueError as error:
            record.errors.append(f"{heading}: {error}{_suggest_verbatim(heading, name, value)}")
            continue
        try:
            _add_value(record, name, parsed)
        except ValueError as error:
            record.errors.append(f"{heading}: {error}")
    # A program can write None by mistake, and an endpoint without an owner receives every tenant's events.
    if null_owner_headings and not record.fields.keys() & set(_OWNER_FIELDS) and not record.errors:
        message = "is None or NULL; enter the ID, or empty the cell for a platform endpoint"
        record.errors.append(f"{null_owner_headings[0]}: {message}")
    return record


def _suggest_verbatim(heading: str, name: str, value: object) -> str:
    """Return the end of an error message if the option --verbatim would import the value."""
    try:
        cells.VERBATIM_PARSERS[_PARSERS[name]](value)
    except KeyError, ValueError:
        return ""
    column = re.sub(r"\W", "_", heading)
    return f" (if the value is correct, pass --verbatim {column})"


def _is_null_word(name: str, text: str) -> bool:
    if name == "description":  # Free text, in which "None" or "N/A" is a real value.
        return text in ("NULL", "\\N", "NaN", "<NA>")
    return bool(cells.NULL.fullmatch(text)) and (name, text) != ("ordering", "None")


def _parse_value(record: Record, name: str, value: Any, *, is_csv: bool) -> Any:
    parse = _PARSERS[name]
    text, warning = read_cell(value, parse, is_free_text=name == "description") if is_csv else (value, "")
    if text == "" and name != "enabled":
        return None
    may_be_null = text == value and (
        cells.NULL.fullmatch(str(text)) or cells.POSSIBLE_NULL.fullmatch(str(text))
    )
    try:
        parsed = parse(text)
    except ValueError:
        if may_be_null and name not in ("enabled", "disabled", "secret"):
            return None
        raise
    if may_be_null and parsed and parse in (cells.parse_id, cells.parse_list, cells.parse_names):
        warning = f'is "{text}", which was read as a name. If it means no value, remove it.'
    elif name == "identity_ids" and parsed == []:
        warning = "is an empty list, which matches no events. To match all events, remove it."
    if warning:
        record.warnings.append(f"The value of {name} {warning}")
    return parsed


def _add_value(record: Record, name: str, value: Any) -> None:
    if value is None:
        return
    if name == "disabled":
        name = "enabled"
        value = not value
    elif name == "existing_secrets" and any(map(contains_reference, value)):
        raise ValueError("cannot contain a reference; put it in the column secret")
    elif name == "secret" and not (value.startswith("whsk_") or contains_reference(value)):
        # Only a private key (`whsk_`) or a reference to a secret store is passed as `secret`.
        name = "existing_secrets"
        value = [value]
    # Several headings can name the same field, such as `enabled` and `active`.
    if record.fields.setdefault(name, value) != value:
        raise ValueError("contradicts another column for the same field")
