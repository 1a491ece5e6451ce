"""Split a normalized JSON Schema into variants, each with one JSON type and no alternatives."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from .refs import UNIONS, Schema, declared_types, iter_subschemas, resolve

_NUMERIC: Final = ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "format")
# The keywords that constrain each type. Here "number" stands for numbers with a fraction.
KEYWORDS_BY_TYPE: Final[Mapping[str, tuple[str, ...]]] = {
    "null": (),
    "boolean": (),
    "integer": _NUMERIC,
    "number": _NUMERIC,
    "string": ("minLength", "maxLength", "pattern", "format", "contentEncoding", "contentMediaType"),
    "array": (
        *("items", "prefixItems", "minItems", "maxItems", "uniqueItems", "unevaluatedItems"),
        *("contains", "minContains", "maxContains"),
    ),
    "object": (
        *("properties", "required", "additionalProperties", "patternProperties", "unevaluatedProperties"),
        *("propertyNames", "minProperties", "maxProperties"),
        *("dependentRequired", "dependentSchemas", "dependencies"),
    ),
}
CONSTRAINTS: Final = frozenset({"type", "enum", "const", "not", "if", "then", "else"}).union(
    *KEYWORDS_BY_TYPE.values()
)
_TYPE_NAMES: Final = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}
# Each time a union is expanded, the cost increases by the number of unexpanded unions. Expansion stops at
# this cost, because an `allOf` of n unions has exponentially many variants.
_MAX_EXPANSION_COST: Final = 500


@dataclass(eq=False)
class Variant:
    """The values of one JSON type that satisfy all of the schemas in `parts`."""

    type: str
    parts: Sequence[Schema]
    # The allowed values, keyed by their JSON text. None if the schema has no `const` or `enum`.
    values: Mapping[str, Any] | None
    # The branches of each union that also applies, but was not expanded because of `_MAX_EXPANSION_COST`.
    unexpanded: Sequence[Sequence[Any]]

    def get_all(self, keyword: str) -> list[Any]:
        """Return the value of `keyword` in each part that has it."""
        return [part[keyword] for part in self.parts if keyword in part]

    @cached_property
    def properties(self) -> dict[str, list[Any]]:
        """The schemas that apply to each declared property."""
        merged: dict[str, list[Any]] = {}
        for properties in self.get_all("properties"):
            for name, schema in properties.items():
                merged.setdefault(name, []).append(schema)
        return merged

    @cached_property
    def single_value_variants(self) -> list[Variant]:
        """One variant for each listed value, or just this variant if there is nothing to split."""
        if self.values is None or len(self.values) == 1:
            return [self]
        return [Variant(self.type, self.parts, dict([item]), self.unexpanded) for item in self.values.items()]


def split_variants(schemas: Sequence[Any], root: Schema) -> list[Variant]:
    """Return variants that together cover every value that satisfies all of `schemas`."""
    variants: list[Variant] = []
    # Each item is (schemas to add, schemas so far by `id()`, unexpanded unions by `id()`).
    pending: list[tuple[Sequence[Any], dict[int, Schema], dict[int, Any]]] = [(schemas, {}, {})]
    seen, cost = set(), 0
    for new_schemas, parts, unions in pending:
        included = list(iter_subschemas({"allOf": new_schemas}, root, ("allOf",)))
        if any(_includes_false(each, root) for each in included):
            continue
        parts = parts | {id(each): each for each in included if not CONSTRAINTS.isdisjoint(each)}
        unions = unions | {
            id(each[keyword]): each[keyword] for each in included for keyword in UNIONS if keyword in each
        }
        state = frozenset([*parts, *unions])
        if state in seen:
            continue
        seen.add(state)
        if unions and cost < _MAX_EXPANSION_COST:
            cost += len(unions)
            _, branches = unions.popitem()
            pending += [([branch], parts, unions) for branch in branches]
        else:
            variants += _split_by_type(list(parts.values()), list(unions.values()))
    return variants


def _includes_false(schema: Schema, root: Schema) -> bool:
    return False in schema.get("allOf", ()) or ("$ref" in schema and resolve(schema["$ref"], root) is False)


def _split_by_type(parts: Sequence[Schema], unexpanded: Sequence[Any]) -> Iterator[Variant]:
    listed = [values for part in parts if (values := listed_values(part)) is not None]
    for type_name in KEYWORDS_BY_TYPE:
        if not all(allows_type(part, type_name) for part in parts):
            continue
        value_sets = listed or (
            [_index_by_json([None, True, False])] if type_name in ("null", "boolean") else []
        )
        if not value_sets:
            yield Variant(type_name, parts, None, unexpanded)
        elif values := {
            text: value
            for text, value in value_sets[0].items()
            if get_json_type(value) == type_name and all(text in value_set for value_set in value_sets)
        }:
            yield Variant(type_name, parts, values, unexpanded)


def get_json_type(value: Any) -> str:
    """Return the JSON type of a parsed value."""
    return _TYPE_NAMES[type(value)]


def allows_type(schema: Schema, type_name: str) -> bool:
    """Return whether the `type` keyword of a schema allows a type."""
    declared = declared_types(schema)
    return not declared or type_name in declared or (type_name == "integer" and "number" in declared)


def listed_values(schema: Schema) -> dict[str, Any] | None:
    """Return the values in `const` or `enum` by their JSON text, or None without those keywords."""
    values = [schema["const"]] if "const" in schema else schema.get("enum")
    return None if values is None else _index_by_json(values)


def _index_by_json(values: Sequence[Any]) -> dict[str, Any]:
    """Index values by their JSON text. As in JSON Schema, 1.0 equals 1, but true does not equal 1."""
    normalized = (int(each) if isinstance(each, float) and each.is_integer() else each for each in values)
    return {json.dumps(value, sort_keys=True): value for value in normalized}
