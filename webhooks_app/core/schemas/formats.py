"""Remove the values of the keyword `format` that the data does not satisfy."""

from collections.abc import Mapping
from typing import Any, Final

from .refs import map_subschemas

# JSON Schema's `time` requires an offset, and its `duration` has neither a sign nor fractions of a second.
_UNSATISFIED_FORMATS: Final = ("time", "duration")


def remove_unsatisfied_formats(schema: Any) -> Any:
    """Return a normalized schema without the formats that are stricter than Python's types of that name."""
    if not isinstance(schema, Mapping):
        return schema
    result = map_subschemas(schema, remove_unsatisfied_formats)
    if "$defs" in result:
        result["$defs"] = {name: remove_unsatisfied_formats(child) for name, child in result["$defs"].items()}
    if result.get("format") in _UNSATISFIED_FORMATS:
        del result["format"]
    return result


def intersect_formats(schema: Any, other: Any) -> Any:
    """Return `schema` without the formats that `other`, which has the same structure, lacks."""
    if isinstance(schema, list) and isinstance(other, list) and len(schema) == len(other):
        return list(map(intersect_formats, schema, other, strict=True))
    if not isinstance(schema, Mapping) or not isinstance(other, Mapping):
        return schema
    return {
        key: intersect_formats(value, other.get(key))
        for key, value in schema.items()
        if key != "format" or key in other or not isinstance(value, str)
    }
