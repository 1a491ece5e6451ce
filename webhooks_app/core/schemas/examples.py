"""Make up example data for a normalized JSON Schema."""

import math
import re
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final, NamedTuple

from .refs import ROOT, UNIONS, Schema, declared_types, resolve

EXAMPLE_TIME: Final = "2026-10-01T12:00:00Z"
EXAMPLE_UUID: Final = "3f2a9c1e-7b4d-4e8a-9c6f-1d2e3f4a5b6c"
EXAMPLE_ADDRESS: Final = "192.0.2.1"
# The limits of `is_expandable()`, in subschemas.
MAX_EXPANDED_SIZE: Final = 5_000
MAX_EXPANDED_DEPTH: Final = 100

# The strings to try for each format, until one fits the schema's pattern and length.
_STRINGS: Final[Mapping[str | None, tuple[str, ...]]] = {
    "date-time": (EXAMPLE_TIME,),
    "date": ("2026-10-01",),
    "time": ("12:00:00",),
    "duration": ("PT1H",),
    "decimal": ("12.50", "1.5", "1", "0.5"),
    "email": ("customer@example.com",),
    "uri": ("https://example.com/",),
    "uuid": (EXAMPLE_UUID,),
    "uuid4": (EXAMPLE_UUID,),
    "ipv4": (EXAMPLE_ADDRESS,),
    "ipv4interface": ("192.0.2.1/24",),
    "ipv4network": ("192.0.2.0/24",),
    "ipv6": ("2001:db8::1",),
    "ipv6interface": ("2001:db8::1/32",),
    "ipv6network": ("2001:db8::/32",),
    "ipvanyaddress": (EXAMPLE_ADDRESS,),
    "ipvanyinterface": ("192.0.2.1/24",),
    "ipvanynetwork": ("192.0.2.0/24",),
    "byte": ("ZXhhbXBsZQ==",),
    "base64": ("ZXhhbXBsZQ==",),
    None: ("example", "EXAMPLE", "1"),
}
_STRICTEST: Final = {
    **dict.fromkeys(("minimum", "exclusiveMinimum", "minLength"), max),
    **dict.fromkeys(("maximum", "exclusiveMaximum", "maxLength"), min),
}


class _Part(NamedTuple):
    """A schema that a value must fit, and the references that lead to it."""

    schema: Any
    path: tuple[str, ...]


def is_expandable(root: Schema) -> bool:
    """Return whether a schema stays small if each reference is replaced with its target.

    Otherwise, building or validating an example can take exponential time, as it does if many definitions
    refer to each other.
    """
    remaining = MAX_EXPANDED_SIZE
    waiting: list[tuple[Any, tuple[str, ...], int]] = [(root, (ROOT,), 0)]
    while waiting:
        value, path, depth = waiting.pop()
        if isinstance(value, list):
            waiting += [(item, path, depth) for item in value]
        elif isinstance(value, Mapping):
            remaining -= 1
            if remaining < 0 or depth > MAX_EXPANDED_DEPTH:
                return False
            waiting += [(item, path, depth + 1) for name, item in value.items() if name != "$defs"]
            reference = value.get("$ref")
            if isinstance(reference, str) and reference not in path:
                with suppress(KeyError, TypeError):  # Data, such as a default, can have a field "$ref" too.
                    waiting.append((resolve(reference, root), (*path, reference), depth + 1))
    return True


def build_example(root: Schema) -> Any:
    """Return data in the shape of a schema. A string may not match an unusual pattern."""
    return _build([_Part(root, (ROOT,))], root)


def _build(parts: Sequence[_Part], root: Schema) -> Any:
    """Return a value that fits all of these schemas. Recursion ends with an omission, null or `[]`."""
    parts = [expanded for part in parts for expanded in _expand(part, root)]
    schemas = [part.schema for part in parts]
    for value in chain.from_iterable(map(_list_declared_values, schemas)):
        if all(value in schema["enum"] for schema in schemas if "enum" in schema):
            return value
    if any(part.schema.get("$ref") in part.path for part in parts):
        return None
    kind = _choose_type(schemas)
    if kind == "object":
        properties: dict[str, list[_Part]] = {}
        for schema, path in parts:
            for name in (*schema.get("properties", ()), *schema.get("required", ())):
                properties.setdefault(name, [])
            for name, item in schema.get("properties", {}).items():
                properties[name].append(_Part(item, path))
        omitted = _find_omitted_names(schemas)
        required = {name for schema in schemas for name in schema.get("required", ())}
        omitted |= {name for name in properties.keys() - required if _is_recursive(properties[name])}
        return {name: _build(items, root) for name, items in properties.items() if name not in omitted}
    if kind == "array":
        return _build_array(parts, root)
    return _build_scalar(_merge_keywords(schemas), kind)


def _expand(part: _Part, root: Schema) -> Iterator[_Part]:
    """Yield a schema, its reference's target, its `allOf` branches and the first branch of a union."""
    schema, path = part
    if not isinstance(schema, Mapping):
        return
    yield part
    if (reference := schema.get("$ref")) and reference not in path:
        yield from _expand(_Part(resolve(reference, root), (*path, reference)), root)
    for branch in (*schema.get("allOf", ()), *(schema[name][0] for name in UNIONS if schema.get(name))):
        yield from _expand(_Part(branch, path), root)


def _is_recursive(parts: Sequence[_Part]) -> bool:
    """Return whether a schema refers to one that contains it, without a union that could allow null."""
    return any(
        schema.get("$ref") in path
        or _is_recursive([_Part(branch, path) for branch in schema.get("allOf", ())])
        for schema, path in parts
        if isinstance(schema, Mapping)
    )


def _find_omitted_names(schemas: Sequence[Schema]) -> set[str]:
    """Return the optional properties that branches of a `oneOf` share, and that select a later branch."""
    names = {
        name
        for schema in schemas
        for branch in schema.get("oneOf", ())[1:]
        if isinstance(branch, Mapping)
        for name in branch.get("required", ())
        if name in schema.get("properties", ())
    }
    return names.difference(*(schema.get("required", ()) for schema in schemas))


def _choose_type(schemas: Sequence[Schema]) -> str | None:
    """Return a type other than null that all schemas allow. A schema with properties need not declare one."""
    declared = [names for names in map(declared_types, schemas) if names]
    if not declared:
        return "object" if any("properties" in schema for schema in schemas) else None
    allowed = [{*names, "integer"} if "number" in names else set(names) for names in declared]
    common = set.intersection(*allowed) - {"null"}
    return next((name for name in chain.from_iterable(declared) if name in common), None)


def _merge_keywords(schemas: Sequence[Schema]) -> Schema:
    """Return the keywords of all schemas, with the strictest of each bound."""
    merged = dict(ChainMap(*map(dict, schemas)))
    for keyword, choose in _STRICTEST.items():
        if keyword in merged:
            merged[keyword] = choose(schema[keyword] for schema in schemas if keyword in schema)
    return merged


def _build_array(parts: Sequence[_Part], root: Schema) -> list[Any]:
    for schema, path in parts:
        if "prefixItems" in schema:
            return [_build([_Part(item, path)], root) for item in schema["prefixItems"]]
    item = _build([_Part(schema.get("items"), path) for schema, path in parts], root)
    return [] if item is None else [item] * max(1, *(part.schema.get("minItems", 1) for part in parts))


def _list_declared_values(schema: Schema) -> list[Any]:
    values = [schema[keyword] for keyword in ("const", "example") if keyword in schema]
    return [*values, *schema.get("examples", ()), *schema.get("enum", ())]


def _build_scalar(schema: Schema, kind: str | None) -> Any:
    if kind == "string":
        candidates = _STRINGS.get(schema.get("format"), _STRINGS[None])
        texts = [
            text[: schema.get("maxLength")].ljust(schema.get("minLength", 0), "x") for text in candidates
        ]
        with suppress(re.error):
            return next((text for text in texts if re.search(schema.get("pattern", ""), text)), texts[0])
        return texts[0]
    if kind in ("integer", "number"):
        lowest = max(schema.get("minimum", -math.inf), schema.get("exclusiveMinimum", -math.inf) + 1)
        highest = min(schema.get("maximum", math.inf), schema.get("exclusiveMaximum", math.inf) - 1)
        return min(max(1, lowest), highest)
    return True if kind == "boolean" else None
