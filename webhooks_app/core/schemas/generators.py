"""Rewrite a schema in the forms from which code generators build types that accept its data."""

from collections.abc import Mapping
from typing import Any, Final

from .refs import (
    ANNOTATIONS,
    DEFS,
    UNION_ONLY_KEYWORDS,
    UNIONS,
    Schema,
    allow_null,
    declared_types,
    map_subschemas,
    resolve,
    unique_name,
    with_definitions,
)
from .variants import get_json_type, listed_values

_MAX_INT32: Final = 2**31 - 1
_SCALAR_TYPES: Final = frozenset({"integer", "number", "string", "boolean"})
_NUMBER_FORMATS: Final = ("int32", "int64", "float", "double")
_NULL: Final = {"type": "null"}
_NULLABLE: Final = {"x-nullable": True}


def adapt_to_generators(schema: Any, *, keeps_titles: bool) -> Any:
    """Return a normalized schema that allows the same values, including in its `$defs`."""
    if not isinstance(schema, Mapping):
        return schema
    result = map_subschemas(schema, lambda child: adapt_to_generators(child, keeps_titles=keeps_titles))
    if "$defs" in result:
        result["$defs"] = {
            name: adapt_to_generators(child, keeps_titles=keeps_titles)
            for name, child in result["$defs"].items()
        }
    if not keeps_titles:
        result.pop("title", None)
    # A decimal is sent as a string, but its format would make it a floating-point number in Go.
    if result.get("format") == "decimal":
        del result["format"]
    types = set(declared_types(result)) - {"null"}
    if "integer" in types and not _fits_32_bits(result):
        result.setdefault("format", "int64")
    if len(types) > 1 and types <= _SCALAR_TYPES and result.get("format") in _NUMBER_FORMATS:
        return _split_types(result)
    return result


def _split_types(schema: dict[str, Any]) -> dict[str, Any]:
    """Give each type a branch, because OpenAPI Generator misreads a format that applies to only one."""
    if "anyOf" in schema:
        return schema
    branches = [
        {"type": name, "format": schema["format"]} if name in ("integer", "number") else {"type": name}
        for name in declared_types(schema)
    ]
    return {key: value for key, value in schema.items() if key not in ("type", "format")} | {
        "anyOf": branches
    }


def _fits_32_bits(schema: Mapping[str, Any]) -> bool:
    """Return whether the default integer type of Go and Java is large enough."""
    if (values := listed_values(schema)) is not None:
        numbers = [value for value in values.values() if get_json_type(value) == "integer"]
    else:
        numbers = [
            schema.get("minimum", schema.get("exclusiveMinimum")),
            schema.get("maximum", schema.get("exclusiveMaximum")),
        ]
    return all(number is not None and -_MAX_INT32 - 1 <= number <= _MAX_INT32 for number in numbers)


def simplify_nullable_unions(schema: Any) -> Any:
    """Rewrite each union with null, which OpenAPI Generator understands only inside a component.

    Without `x-nullable`, a Go type turns null into a zero value, and a Java wrapper class rejects it.
    """
    if not isinstance(schema, Mapping):
        return schema
    result = map_subschemas(schema, simplify_nullable_unions)
    keyword = next((keyword for keyword in UNIONS if _NULL in result.get(keyword, ())), None)
    if keyword is None:
        types = declared_types(result)
        return result | _NULLABLE if "null" in types and len(types) > 1 else result
    branches = [branch for branch in result[keyword] if branch != _NULL]
    outer = {key: value for key, value in result.items() if key != keyword}
    if len(branches) == 1 and outer.keys() <= ANNOTATIONS and _is_plain(branches[0]):
        result = outer | allow_null(dict(branches[0]))
    return result | _NULLABLE


def _is_plain(schema: Any) -> bool:
    """Return whether a schema can allow null without a union."""
    return isinstance(schema, Mapping) and schema.keys().isdisjoint(UNION_ONLY_KEYWORDS)


def add_discriminators(root: Schema) -> dict[str, Any]:
    """Add OpenAPI's `discriminator` to each union of objects that have a tag, such as `"method": "card"`.

    Without it, Go and Java types choose the wrong branch, or fail because several seem to match. A
    discriminator can only name definitions, so inline branches become definitions.
    """
    definitions = dict(root.get("$defs", {}))

    def define(branch: Schema, tag: str) -> str:
        if "$ref" in branch:
            return str(branch["$ref"])
        name = unique_name(tag[:1].upper() + tag[1:], definitions)
        definitions[name] = branch
        return DEFS + name

    def convert(node: Any) -> Any:
        if not isinstance(node, Mapping):
            return node
        result = map_subschemas(node, convert)
        keywords = [keyword for keyword in UNIONS if keyword in result]
        branches = [branch for branch in result[keywords[0]] if branch != _NULL] if len(keywords) == 1 else []
        if len(branches) < 2 or (tags := _find_tags(branches, root)) is None:
            return result
        property_name, values = tags
        mapping = {value: define(branch, value) for value, branch in zip(values, branches, strict=True)}
        union = {
            "oneOf": [{"$ref": reference} for reference in mapping.values()],
            "discriminator": {"propertyName": property_name, "mapping": mapping},
        }
        is_nullable = _NULL in result.pop(keywords[0])
        return result | ({"anyOf": [union, _NULL]} if is_nullable else union)

    for name, definition in list(definitions.items()):
        definitions[name] = convert(definition)
    return with_definitions(convert(root), definitions)


def _find_tags(branches: list[Any], root: Schema) -> tuple[str, list[str]] | None:
    """Return a property that has a different constant in each branch, and those constants."""
    constants = [_find_constants(branch, root) for branch in branches]
    for name in constants[0]:
        values = [branch_constants[name] for branch_constants in constants if name in branch_constants]
        if len(set(values)) == len(branches):
            return name, values
    return None


def _find_constants(branch: Any, root: Schema) -> dict[str, str]:
    """Return the required properties of an object that allow only one string."""
    if isinstance(branch, Mapping) and branch.keys() == {"$ref"}:
        branch = resolve(branch["$ref"], root)
    if not isinstance(branch, Mapping) or "$ref" in branch or declared_types(branch) != ["object"]:
        return {}
    constants = {}
    for name, field in branch.get("properties", {}).items():
        values = list((listed_values(field) or {}).values()) if isinstance(field, Mapping) else []
        if name in branch.get("required", ()) and len(values) == 1 and isinstance(values[0], str):
            constants[name] = values[0]
    return constants
