"""Apply dotted data paths, such as `lines.sku`, to a normalized JSON Schema. Paths pass through lists."""

from collections.abc import Collection, Mapping
from typing import Any, Final

from .schema_refs import CHOICES, DEFS, ROOT, Schema, map_subschemas, resolve, unique_name, with_definitions

# The subschemas of these keywords describe the same path as their parent.
_SAME_PATH: Final = ("items", "contains", "then", "else")
_SAME_PATH_LISTS: Final = (*CHOICES, "prefixItems")


def contains_path(root: Schema, path: str) -> bool:
    """Return whether the schema declares a property at `path`."""
    pending: list[tuple[Any, str]] = [(root, path)]
    seen = set()
    for node, rest in pending:
        if not isinstance(node, Mapping) or (id(node), rest) in seen:
            continue
        seen.add((id(node), rest))
        properties = node.get("properties", {})
        if properties.get(rest, False) is not False:
            return True
        pending += [
            (child, tail) for name, child in properties.items() for tail in _get_paths_below(name, [rest])
        ]
        pending += [(node.get(keyword), rest) for keyword in _SAME_PATH]
        pending += [(child, rest) for keyword in _SAME_PATH_LISTS for child in node.get(keyword, ())]
        if "$ref" in node:
            pending.append((resolve(node["$ref"], root), rest))
    return False


def make_optional(root: Schema, paths: Collection[str]) -> dict[str, Any]:
    """Return a schema in which the properties at `paths` are not required.

    Each definition along a path is copied, so its other uses keep their required properties.
    """
    definitions: dict[str, Any] = {}
    locations = {(ROOT, frozenset(paths)): ROOT}
    pending: list[tuple[str, str, frozenset[str]]] = []

    def convert(node: Any, rest: frozenset[str]) -> Any:
        if not isinstance(node, Mapping):
            return node
        result = dict(node)
        for keyword, value in node.items():
            if keyword == "properties":
                result[keyword] = {
                    name: convert(child, _get_paths_below(name, rest)) for name, child in value.items()
                }
            elif keyword in (*_SAME_PATH, *_SAME_PATH_LISTS, "dependentSchemas"):
                result |= map_subschemas({keyword: value}, lambda child: convert(child, rest))
            else:
                result |= map_subschemas({keyword: value}, lambda child: convert(child, frozenset()))
        if reference := node.get("$ref"):
            if (reference, rest) not in locations:
                name = unique_name("root" if reference == ROOT else reference.removeprefix(DEFS), definitions)
                locations[reference, rest], definitions[name] = DEFS + name, {}
                pending.append((name, reference, rest))
            result["$ref"] = locations[reference, rest]
        return _drop_requirements(result, rest) if rest else result

    body = {keyword: root[keyword] for keyword in root if keyword not in ("$defs", "$id", "$schema")}
    converted = convert(root, frozenset(paths))
    for name, reference, rest in pending:
        definitions[name] = convert(body if reference == ROOT else resolve(reference, root), rest)
    return with_definitions(converted, definitions)


def _drop_requirements(schema: dict[str, Any], names: frozenset[str]) -> dict[str, Any]:
    if "required" in schema:
        schema["required"] = [name for name in schema["required"] if name not in names]
    if "dependentRequired" in schema:
        schema["dependentRequired"] = {
            trigger: [name for name in required if name not in names]
            for trigger, required in schema["dependentRequired"].items()
        }
    # Without the removed property, a value can match more than one branch.
    if "oneOf" in schema and "anyOf" not in schema:
        schema["anyOf"] = schema.pop("oneOf")
    return schema


def _get_paths_below(name: str, paths: Collection[str]) -> frozenset[str]:
    return frozenset(path.removeprefix(f"{name}.") for path in paths if path.startswith(f"{name}."))
