"""Describe the key that `include_previous` adds to the data of a model event."""

from typing import Any, Final

from ..events.changed_fields import PREVIOUS
from .paths import contains_path
from .refs import Schema, normalize

_PREVIOUS_SCHEMA: Final = {"type": "object", "description": "The previous values of the changed fields."}


def declare_previous_values(schema: Schema) -> Schema:
    """Return a schema that declares `_previous`."""
    if contains_path(normalize(schema), PREVIOUS):
        return schema
    return {**schema, "properties": {**schema.get("properties", {}), PREVIOUS: _PREVIOUS_SCHEMA}}


def add_previous_value(example: Any, schema: Schema) -> Any:
    """Return example data with the previous value of one field, preferably a writable one."""
    if not (isinstance(example, dict) and example):
        return example
    properties = schema.get("properties", {})

    def is_fixed(name: str) -> bool:
        field = properties.get(name)
        return name in ("id", PREVIOUS) or (isinstance(field, dict) and bool(field.get("readOnly")))

    changed = min(example, key=is_fixed)
    return example | {PREVIOUS: {changed: example[changed]}}
