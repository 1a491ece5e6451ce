"""Describe the fields of a JSON Schema as table rows for the documentation pages."""

import json
import re
from collections.abc import Sequence
from typing import Any, Final

from django.utils.html import escape
from django.utils.safestring import SafeString, mark_safe

from ..core.schemas.refs import CHOICES, UNIONS, Schema, declared_types, iter_subschemas
from ..core.schemas.variants import get_json_type, listed_values

Row = dict[str, Any]

_MAX_DEPTH: Final = 4
_MAX_LISTED_VALUES: Final = 50
# Nested objects are expanded level by level while the table stays within this many rows.
_MAX_ROWS: Final = 300
# The marker of a Markdown list item, as in drf-spectacular's list of choices, or the end of a paragraph.
_LINE_BREAK: Final = re.compile(r"^[ \t]*(?:[*-] |\r?$)", re.MULTILINE)


def field_rows(schema: Any, root: Schema) -> list[Row]:
    """Return a row for each field, with dotted names for nested fields.

    `root` is the normalized schema or OpenAPI document that references point into. All top-level
    fields are listed. An object is not expanded inside itself.
    """
    # A position such as (2, 0) is the first field of the third top-level field. Sorting the rows by position
    # puts each nested field below its parent.
    rows: dict[tuple[int, ...], Row] = {}
    # The queue of schemas to expand, breadth first. Each entry has a schema, its dotted name, its position
    # and the `id()` of each object schema that contains it. The loop appends to the queue.
    pending: list[tuple[Any, str, tuple[int, ...], frozenset[int]]] = [(schema, "", (), frozenset())]
    for current, path, position, ancestors in pending:
        if len(rows) >= _MAX_ROWS or len(position) >= _MAX_DEPTH:
            break
        parts = list(iter_subschemas(current, root))
        # For an array, list the fields of its items.
        if not any("properties" in part for part in parts) and (items := _collect_item_schemas(parts)):
            current, path = {"anyOf": items}, f"{path}[]"
            parts = list(iter_subschemas(current, root))
        objects = [part for part in parts if "properties" in part]
        fields = _collect_fields(objects)
        # Skip a nested object that is recursive or would make the table too long.
        if position and (ancestors.issuperset(map(id, objects)) or len(rows) + len(fields) > _MAX_ROWS):
            continue
        required_names, field_ancestors = (
            _find_required_names(current, root),
            ancestors.union(map(id, objects)),
        )
        for index, (name, schemas) in enumerate(fields.items()):
            field, dotted_name = {"allOf": schemas}, f"{path}.{name}" if path else name
            rows[(*position, index)] = field_row(dotted_name, field, root, required=name in required_names)
            pending.append((field, dotted_name, (*position, index), field_ancestors))
    return [rows[position] for position in sorted(rows)]


def field_row(name: str, schema: Any, root: Schema, *, required: bool, description: str = "") -> Row:
    """Return the row for one field or parameter."""
    descriptions = (part["description"] for part in iter_subschemas(schema, root) if "description" in part)
    text = render_description(description or next(descriptions, ""))
    return {"name": name, "type": _format_type(schema, root), "required": required, "description": text}


def _collect_fields(objects: Sequence[Schema]) -> dict[str, list[Any]]:
    fields: dict[str, list[Any]] = {}
    for each in objects:
        for name, schema in each["properties"].items():
            if schema is not False:
                fields.setdefault(name, []).append(schema)
    return fields


def _collect_item_schemas(parts: Sequence[Schema]) -> list[Any]:
    items = (item for part in parts for item in (*part.get("prefixItems", ()), part.get("items", False)))
    return [item for item in items if item is not False]


def _find_required_names(schema: Any, root: Schema) -> set[str]:
    """Return the properties that are required directly or by every object in a union."""

    def find_directly_required(node: Any) -> set[str]:
        return {name for part in iter_subschemas(node, root, ("allOf",)) for name in part.get("required", ())}

    names = find_directly_required(schema)
    for part in iter_subschemas(schema, root, ("allOf",)):
        for branches in (part[keyword] for keyword in UNIONS if keyword in part):
            required_per_branch = [
                find_directly_required(branch)
                for branch in branches
                if any(each.keys() & {"properties", "required"} for each in iter_subschemas(branch, root))
            ]
            names |= set.intersection(*required_per_branch) if required_per_branch else set()
    return names


def _format_type(schema: Any, root: Schema, depth: int = 0) -> str:
    """Return a description of a schema's type, such as "array of string" or "string: paid, refunded"."""
    parts = list(iter_subschemas(schema, root))
    labels: list[str] = []
    values: dict[str, Any] = {}
    for part in parts:
        listed = listed_values(part) or {}
        values |= listed
        types = declared_types(part) or [get_json_type(value) for value in listed.values()]
        if not types and not part.keys() & {"$ref", *CHOICES}:
            types = ["object"] if "properties" in part else ["array"] if "items" in part else []
        labels += [
            "time" if (each, part.get("format")) == ("string", "date-time") else each for each in types
        ]
    labels = list(dict.fromkeys(labels))
    # The schema declares no type, or it is a union of null and the empty schema, which allows any value.
    if labels in ([], ["null"]) and (not labels or {} in parts):
        return "any"
    if "array" in labels and depth < _MAX_DEPTH and (items := _collect_item_schemas(parts)):
        labels[labels.index("array")] = f"array of {_format_type({'anyOf': items}, root, depth + 1)}"
    choices = [
        value if isinstance(value, str) and value else json.dumps(value, ensure_ascii=False)
        for value in values.values()
        if value is not None
    ]
    if len(choices) > _MAX_LISTED_VALUES:
        choices[_MAX_LISTED_VALUES:] = ["…"]
    return " | ".join(labels) + (f": {', '.join(choices)}" if choices else "")


def render_description(text: str) -> SafeString:
    """Escape text for HTML, give each paragraph and list item a line, and mark up backticks as code."""
    parts = [part.strip() for part in _LINE_BREAK.split(escape(text))]
    lines = [re.sub("`(.*?)`", r"<code>\1</code>", part) for part in parts if part]
    return mark_safe("<br>".join(lines))  # noqa: S308 - escaped
