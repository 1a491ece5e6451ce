"""Find what a normalized JSON Schema allows at a path, as a payload filter reads paths.

The result can allow more than the schema does, but never less, so that a warning based on it is not false.
An object that lists its properties counts as closed, unless it explicitly allows other properties.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from .refs import UNIONS, Schema, declared_types, resolve

# A schema that is deeper or has more alternatives than this is treated as allowing any value.
_MAX_DEPTH: Final = 12
_MAX_ALTERNATIVES: Final = 64
_COMBINATORS: Final = frozenset({"$ref", "allOf", *UNIONS, "then", "else", "dependentSchemas"})
_OPEN_KEYWORDS: Final = ("additionalProperties", "patternProperties", "unevaluatedProperties")
ANY_TYPE: Final = frozenset({"string", "number", "integer", "boolean", "null", "object", "array"})


class Field(NamedTuple):
    """The values that can occur at a path.

    Attributes:
        alternatives: Schemas without references, unions or lists. Empty if the path cannot exist.
        is_declared: Whether the schema lists the path's last name, rather than allowing any name.
        is_single: Whether an event has at most one value at the path, because no part of it can be a list.
    """

    alternatives: Sequence[Schema]
    is_declared: bool
    is_single: bool


def find_field(root: Schema, path: Sequence[str]) -> Field:
    """Return the field at a path. At a list, the rest of the path applies to the list's items."""
    alternatives, is_single = _unwrap_lists([root], root)
    is_declared = True
    for name in path:
        objects = [schema for schema in alternatives if "object" in get_types(schema)]
        children = [child for schema in objects for key, child in _list_properties(schema) if key == name]
        is_declared = bool(children)
        children += [
            {} for schema in objects if _is_open(schema) and name not in schema.get("properties", ())
        ]
        alternatives, has_no_list = _unwrap_lists(children, root)
        is_single &= has_no_list
    return Field(alternatives, is_declared, is_single)


def list_names(field: Field) -> list[str]:
    """Return the names that are declared directly below a field."""
    return list(dict.fromkeys(name for schema in field.alternatives for name, _ in _list_properties(schema)))


def get_types(schema: Schema) -> frozenset[str]:
    """Return the JSON types that an alternative allows."""
    if (values := get_values(schema)) is not None:
        return frozenset(map(get_json_type, values))
    if declared := declared_types(schema):
        return frozenset(declared)
    return frozenset({"object"}) if "properties" in schema else ANY_TYPE


def get_values(schema: Schema) -> list[Any] | None:
    """Return the only values that an alternative allows, or None if it does not list them."""
    return [schema["const"]] if "const" in schema else schema.get("enum")


def get_json_type(value: object) -> str:
    """Return the JSON Schema type of a value. As in JSON Schema, 1.0 is an integer."""
    if isinstance(value, float):
        return "integer" if value.is_integer() else "number"
    names = {bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}
    return next((name for cls, name in names.items() if isinstance(value, cls)), "null")


def _is_open(schema: Schema) -> bool:
    if any(schema.get(keyword, False) is not False for keyword in _OPEN_KEYWORDS):
        return True
    return not schema.get("properties") and schema.get("additionalProperties") is not False


def _list_properties(schema: Schema) -> Iterator[tuple[str, Any]]:
    """Yield the declared names and their schemas. The key "a.b" counts as the object `a` with the key `b`."""
    properties = dict.fromkeys(schema.get("required", ()), True) if schema.get("properties") else {}
    for key, child in (properties | schema.get("properties", {})).items():
        name, dot, remainder = key.partition(".")
        yield name, {"properties": {remainder: child}} if dot else child


def _unwrap_lists(schemas: Sequence[Any], root: Schema) -> tuple[list[Schema], bool]:
    """Return the alternatives with each list replaced by its items, and whether none can be a list."""
    alternatives: list[Schema] = []
    is_single = True
    pending = [(schema, 0) for schema in schemas]
    for node, depth in pending:
        if depth > _MAX_DEPTH or len(pending) > _MAX_ALTERNATIVES:
            return [{}], False
        for schema in _expand(node, root, 0):
            types = get_types(schema)
            if "array" not in types:
                alternatives.append(schema)
                continue
            is_single = False
            if types == ANY_TYPE:
                alternatives.append({})
                continue
            pending += [
                (item, depth + 1) for item in (*schema.get("prefixItems", ()), schema.get("items", {}))
            ]
            if types != {"array"}:
                alternatives.append({**schema, "type": sorted(types - {"array"})})
    return alternatives, is_single


def _expand(node: Any, root: Schema, depth: int) -> list[Schema]:
    """Return schemas without combinators, one of which every value that `node` allows matches."""
    if not isinstance(node, Mapping) or depth > _MAX_DEPTH:
        return [] if node is False else [{}]
    # A value matches one of the choices in each group.
    groups = [[child] for child in node.get("allOf", ())]
    groups += [node[keyword] for keyword in UNIONS if keyword in node]
    if "$ref" in node:
        groups.append([resolve(node["$ref"], root)])
    conditional = [node[keyword] for keyword in ("then", "else") if keyword in node]
    groups += [[{}, child] for child in (*conditional, *node.get("dependentSchemas", {}).values())]
    results: list[Schema] = [{key: value for key, value in node.items() if key not in _COMBINATORS}]
    for group in groups:
        choices = [choice for child in group for choice in _expand(child, root, depth + 1)]
        if len(results) * len(choices) > _MAX_ALTERNATIVES:
            return [{}]
        results = [_merge(result, choice) for result in results for choice in choices]
    return results


def _merge(first: Schema, second: Schema) -> Schema:
    """Return a schema that allows at least the values that both schemas allow."""
    properties = dict(first.get("properties", {}))
    for name, child in second.get("properties", {}).items():
        properties[name] = {"allOf": [properties[name], child]} if name in properties else child
    return {**first, **second, **({"properties": properties} if properties else {})}
