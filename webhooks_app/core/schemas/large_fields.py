"""Describe the data of a model event, from which `core.events.large_fields` can omit fields."""

from collections.abc import Iterator
from typing import Any, Final

from ..events.large_fields import ID_FIELD, MAX_PATH_DEPTH, MAX_SHORT_LENGTH, OMITTED
from ..events.payload import Rules
from .fields import find_field, get_types, get_values, list_names
from .paths import rewrite_paths
from .refs import Schema
from .withheld import apply_rules_to_schema

_SHORT_FORMATS: Final = frozenset(
    {"date", "date-time", "time", "duration", "decimal", "uuid", "ipv4", "ipv6"}
)
_OMITTED_SCHEMA: Final = {
    "type": "array",
    "items": {"type": "string"},
    "description": "The paths of the fields that were left out, because they were too large or not finite.",
}


def allow_omitted_fields(root: Schema) -> Schema:
    """Return a normalized schema that declares `_omitted`, and requires no field that can be omitted."""
    if root.get("type") == "array":
        return root
    rules = Rules(without=frozenset(_iter_omissible_paths(root, ())))
    return rewrite_paths(apply_rules_to_schema(root, rules, has_converter=False), [OMITTED], _declare_key)


def _declare_key(schema: dict[str, Any], _: frozenset[str]) -> dict[str, Any]:
    if schema.keys().isdisjoint({"properties", "additionalProperties", "unevaluatedProperties"}):
        return schema
    return schema | {"properties": {**schema.get("properties", {}), OMITTED: _OMITTED_SCHEMA}}


def _iter_omissible_paths(root: Schema, prefix: tuple[str, ...]) -> Iterator[str]:
    for name in list_names(find_field(root, prefix)):
        path = (*prefix, name)
        field = find_field(root, path)
        if name != ID_FIELD and (not field.is_single or any(map(_can_be_omitted, field.alternatives))):
            yield ".".join(path)
        if field.is_single and len(path) < MAX_PATH_DEPTH:
            yield from _iter_omissible_paths(root, path)


def _can_be_omitted(schema: Schema) -> bool:
    types = get_types(schema)
    if "object" in types:
        return True
    if (values := get_values(schema)) is not None:
        return any(isinstance(value, str) and len(value) > MAX_SHORT_LENGTH for value in values)
    if "number" in types:
        return True  # It can be NaN or infinite.
    is_short = schema.get("maxLength", MAX_SHORT_LENGTH + 1) <= MAX_SHORT_LENGTH
    return "string" in types and not is_short and schema.get("format") not in _SHORT_FORMATS
