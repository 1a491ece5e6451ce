"""Apply dotted data paths, such as `lines.sku`, to a normalized JSON Schema.

At a list, the rest of a path applies to the list's items.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from copy import deepcopy
from typing import Any, Final

from .refs import CHOICES, DEFS, ROOT, Schema, map_subschemas, resolve, unique_name, with_definitions

# Takes a normalized subschema and the paths that remain below it, and returns the subschema's replacement.
type Change = Callable[[dict[str, Any], frozenset[str]], dict[str, Any]]

# The subschemas of these keywords describe the same path as their parent.
_SAME_PATH: Final = ("items", "contains", "then", "else")
_SAME_PATH_LISTS: Final = (*CHOICES, "prefixItems")


def contains_path(root: Schema, path: str, *, start: Any = None) -> bool:
    """Return whether the schema, or its subschema `start`, declares a property at `path`."""
    return any(_iter_declarations(root, path, root if start is None else start))


def is_in_open_object(root: Schema, path: str) -> bool:
    """Return whether `path` leads into a value whose keys the schema leaves open, such as a JSON field."""
    names = path.split(".")
    parents = (".".join(names[:length]) for length in range(1, len(names)))
    declarations = (found for parent in parents for found in _iter_declarations(root, parent, root))
    return _is_open(root, root) or any(
        _is_open(root, node["properties"][name]) for node, name in declarations
    )


def _is_open(root: Schema, node: Any, references: tuple[str, ...] = ()) -> bool:
    if not isinstance(node, Mapping):
        return node is True
    if node.get("additionalProperties", False) is not False or "patternProperties" in node:
        return True
    if "properties" in node:
        return False
    if reference := node.get("$ref"):
        is_new = reference not in references
        return is_new and _is_open(root, resolve(reference, root), (*references, reference))
    children = [node[keyword] for keyword in _SAME_PATH if keyword in node]
    children += [child for keyword in _SAME_PATH_LISTS for child in node.get(keyword, ())]
    if children:
        return any(_is_open(root, child, references) for child in children)
    types = node.get("type", "object")
    return "object" in types or "array" in types


def remove_properties(root: Schema, paths: Collection[str]) -> dict[str, Any]:
    """Return a schema that does not declare the properties at `paths`.

    A definition along a path is changed for all its uses, so a recursive one loses the property at any depth.
    """
    result = deepcopy(dict(root))
    for path in paths:
        for node, name in list(_iter_declarations(result, path, result)):
            node["properties"].pop(name, None)
            drop_requirements(node, frozenset([name]))
    return result


def _iter_declarations(root: Schema, path: str, start: Any) -> Iterator[tuple[Any, str]]:
    """Yield each subschema that declares the property at `path`, with that property's name."""
    pending: list[tuple[Any, str]] = [(start, path)]
    seen = set()
    for node, remaining_path in pending:
        if not isinstance(node, Mapping) or (id(node), remaining_path) in seen:
            continue
        seen.add((id(node), remaining_path))
        properties = node.get("properties", {})
        if properties.get(remaining_path, False) is not False:
            yield node, remaining_path
        pending += [
            (child, child_path)
            for name, child in properties.items()
            for child_path in _get_paths_below(name, [remaining_path])
        ]
        pending += [(node.get(keyword), remaining_path) for keyword in _SAME_PATH]
        pending += [
            (child, remaining_path) for keyword in _SAME_PATH_LISTS for child in node.get(keyword, ())
        ]
        if "$ref" in node:
            pending.append((resolve(node["$ref"], root), remaining_path))


def iter_paths(root: Schema) -> Iterator[str]:
    """Yield the paths of the declared properties, shortest first. For a recursive schema, this never ends."""
    pending: deque[tuple[Any, str]] = deque([(root, "")])
    seen = set()
    while pending:
        node, prefix = pending.popleft()
        if not isinstance(node, Mapping) or (id(node), prefix) in seen:
            continue
        seen.add((id(node), prefix))
        for name, child in node.get("properties", {}).items():
            yield prefix + name
            pending.append((child, f"{prefix}{name}."))
        pending += [(node.get(keyword), prefix) for keyword in _SAME_PATH]
        pending += [(child, prefix) for keyword in _SAME_PATH_LISTS for child in node.get(keyword, ())]
        if "$ref" in node:
            pending.append((resolve(node["$ref"], root), prefix))


def make_optional(root: Schema, paths: Collection[str]) -> dict[str, Any]:
    """Return a schema in which the properties at `paths` are not required."""
    return rewrite_paths(root, paths, lambda schema, names: allow_overlap(drop_requirements(schema, names)))


def rewrite_paths(root: Schema, paths: Collection[str], change: Change) -> dict[str, Any]:
    """Return a schema with `change` applied to each subschema that one of the paths leads through.

    Each definition along a path is copied, so its other uses stay as they are.
    """
    definitions: dict[str, Any] = {}
    # The reference to the copy of a definition, for each original reference and set of remaining paths.
    locations = {(ROOT, frozenset(paths)): ROOT}
    pending: list[tuple[str, str, frozenset[str]]] = []

    def convert(node: Any, remaining_paths: frozenset[str]) -> Any:
        if not isinstance(node, Mapping):
            return node
        if remaining_paths:
            node = change(dict(node), remaining_paths)
        result = dict(node)
        for keyword, value in node.items():
            if keyword == "properties":
                result[keyword] = {
                    name: convert(child, _get_paths_below(name, remaining_paths))
                    for name, child in value.items()
                }
            elif keyword in (*_SAME_PATH, *_SAME_PATH_LISTS, "dependentSchemas"):
                result |= map_subschemas({keyword: value}, lambda child: convert(child, remaining_paths))
            else:
                result |= map_subschemas({keyword: value}, lambda child: convert(child, frozenset()))
        if reference := node.get("$ref"):
            if (reference, remaining_paths) not in locations:
                name = unique_name("root" if reference == ROOT else reference.removeprefix(DEFS), definitions)
                locations[reference, remaining_paths], definitions[name] = DEFS + name, {}
                pending.append((name, reference, remaining_paths))
            result["$ref"] = locations[reference, remaining_paths]
        return result

    body = {keyword: root[keyword] for keyword in root if keyword not in ("$defs", "$id", "$schema")}
    converted = convert(root, frozenset(paths))
    for name, reference, remaining_paths in pending:
        definitions[name] = convert(body if reference == ROOT else resolve(reference, root), remaining_paths)
    return with_definitions(converted, definitions)


def drop_requirements(schema: dict[str, Any], names: frozenset[str]) -> dict[str, Any]:
    """Make some of a subschema's own properties optional."""
    if "required" in schema:
        schema["required"] = [name for name in schema["required"] if name not in names]
    if "dependentRequired" in schema:
        schema["dependentRequired"] = {
            trigger: [name for name in required if name not in names]
            for trigger, required in schema["dependentRequired"].items()
        }
    return schema


def allow_overlap(schema: dict[str, Any]) -> dict[str, Any]:
    """Replace `oneOf` with `anyOf`, because a value that has lost a property can match several branches."""
    if "oneOf" in schema and "anyOf" not in schema:
        schema["anyOf"] = schema.pop("oneOf")
    return schema


def _get_paths_below(name: str, paths: Collection[str]) -> frozenset[str]:
    return frozenset(path.removeprefix(f"{name}.") for path in paths if path.startswith(f"{name}."))
