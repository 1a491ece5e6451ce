"""Describe data after `core.events.payload` has withheld or hashed some of its fields.

No definition is inlined, and only those that a rule changes are copied, because code generators name their
classes after the definitions.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Any, Final

from ..events.payload import HASH, Rules, extend_to_previous_values
from .paths import Change, allow_overlap, contains_path, drop_requirements, rewrite_paths
from .refs import ANNOTATIONS, Schema, map_subschemas
from .variants import split_variants

_PLAIN_OBJECT_KEYWORDS: Final = ANNOTATIONS | {"$defs", "type", "properties", "required"}
_KEPT_ANNOTATIONS: Final = ("title", "description", "deprecated", "readOnly")
# Removing a field makes an object smaller, and can make the items of a list equal.
_COUNTING_KEYWORDS: Final = ("minProperties", "uniqueItems")
_CONDITIONAL_KEYWORDS: Final = ("if", "then", "else")


def apply_rules_to_schema(root: Schema, rules: Rules, *, has_converter: bool) -> Schema:
    """Return the normalized schema of data to which `rules.without` and `rules.redact` may have applied.

    A hash replaces any value, including null. Only a null that a converter has added stays null.
    """
    rules = extend_to_previous_values(rules)
    hashed = {path for path, action in rules.redact if action == HASH}
    removed = {path for path, action in rules.redact if action != HASH} | rules.without
    root = _rewrite(root, hashed, partial(_hash_fields, root=root, keeps_null=has_converter))
    return _rewrite(root, removed, partial(_remove_fields, root=root))


def _rewrite(root: Schema, paths: Collection[str], change: Change) -> Schema:
    """Apply `change` along the paths for which it makes a difference."""
    # Most rules name fields of other event types, so look at the top level before copying the schema.
    effective_paths = [
        path
        for path in paths
        if _may_have_field(root, path)
        and rewrite_paths(root, [path], change) != rewrite_paths(root, [path], lambda schema, _: schema)
    ]
    if not effective_paths:
        return root
    return rewrite_paths(root, effective_paths, lambda schema, below: allow_overlap(change(schema, below)))


def _may_have_field(root: Schema, path: str) -> bool:
    """Return False if the schema is a plain object that does not mention the path's first name."""
    if not root.keys() <= _PLAIN_OBJECT_KEYWORDS:
        return True
    first_name = path.partition(".")[0]
    names = (*root.get("properties", ()), *root.get("required", ()))
    return any(name.partition(".")[0] == first_name for name in names)


def _remove_fields(schema: dict[str, Any], paths: frozenset[str], *, root: Schema) -> dict[str, Any]:
    # Removing a key of a map leaves a valid map, but removing a field of a value does not.
    schema = _open_map(schema, frozenset(path for path in paths if "." in path))
    return drop_requirements(_drop_affected_rules(schema, paths, root), paths)


def _hash_fields(
    schema: dict[str, Any], paths: frozenset[str], *, root: Schema, keeps_null: bool
) -> dict[str, Any]:
    schema = _drop_affected_rules(_open_map(schema, paths), paths, root)
    if "properties" in schema:
        schema["properties"] = {
            name: _describe_hash(field, root, keeps_null=keeps_null) if name in paths else field
            for name, field in schema["properties"].items()
        }
    return schema


def _describe_hash(field: Any, root: Schema, *, keeps_null: bool) -> Any:
    """Return the schema of a hashed field. A field that allows any string already has it."""
    if not isinstance(field, Mapping) or _allows_any_string(field):
        return field
    is_nullable = keeps_null and any(variant.type == "null" for variant in split_variants([field], root))
    annotations = {keyword: field[keyword] for keyword in _KEPT_ANNOTATIONS if keyword in field}
    return {"type": ["string", "null"] if is_nullable else "string", **annotations}


def _allows_any_string(schema: Schema) -> bool:
    constraints = {keyword: value for keyword, value in schema.items() if keyword not in ANNOTATIONS}
    return constraints in ({}, {"type": "string"})


def _open_map(schema: dict[str, Any], paths: frozenset[str]) -> dict[str, Any]:
    """Allow any values in a map if a path leads to one of its keys, which the schema does not list."""
    if all(path.partition(".")[0] in schema.get("properties", ()) for path in paths):
        return schema

    def open_values(values: Any) -> Any:
        return {} if isinstance(values, Mapping) and not _allows_any_string(values) else values

    keywords = schema.keys() & {"additionalProperties", "patternProperties"}
    return schema | map_subschemas({keyword: schema[keyword] for keyword in keywords}, open_values)


def _drop_affected_rules(schema: dict[str, Any], paths: frozenset[str], root: Schema) -> dict[str, Any]:
    """Remove the keywords that a change to the fields at `paths` can break, other than the fields' own."""

    def declares_path(node: Any) -> bool:
        return any(contains_path(root, path, start=node) for path in paths)

    dropped: list[str] = []
    if declares_path(schema):
        dropped += _COUNTING_KEYWORDS
    if declares_path(schema.get("if", {})):
        dropped += _CONDITIONAL_KEYWORDS
    return {keyword: value for keyword, value in schema.items() if keyword not in dropped}
