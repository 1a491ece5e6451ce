"""Build the entries of the event catalog, which the API documentation and the portal both show."""

from collections.abc import Iterator, Sequence
from functools import cache
from itertools import accumulate
from json import dumps
from typing import Any, Final

from ..core.type_names import group_title, url_name
from ..event_types import EventType
from .event_schemas import data_schema, envelope_example
from .schema_tables import field_rows, prose

# If the fields and examples of all types need more lines than this, each type gets its own page.
_MAX_LINES: Final = 3_000


def group_event_types(types: Sequence[EventType]) -> Iterator[dict[str, Any]]:
    """Yield the types grouped by their first word, with fields and examples if those fit on one page."""
    lines = accumulate(len(each["rows"]) + each["example"].count("\n") for each in map(_details, types))
    has_details = len(types) == 1 or all(total <= _MAX_LINES for total in lines)
    groups: dict[str, list[dict[str, Any]]] = {}
    for each in types:
        entry = _summary(each) | (_details(each) if has_details else {})
        groups.setdefault(group_title(each.name), []).append(entry)
    for name, members in groups.items():
        yield {"name": name, "types": members}


def describe_event_type(event_type: EventType) -> dict[str, Any]:
    """Return the catalog entry of an event type, including its fields and example."""
    return _summary(event_type) | _details(event_type)


def _summary(event_type: EventType) -> dict[str, Any]:
    return {
        "type": event_type,
        "description": prose(event_type.description),
        "url_name": url_name(event_type.name),
    }


@cache
def _details(event_type: EventType) -> dict[str, Any]:
    schema = data_schema(event_type)
    example = dumps(envelope_example(event_type), indent=2, ensure_ascii=False)
    return {"rows": field_rows(schema, schema), "example": example}
