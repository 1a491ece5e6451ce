"""Find the serializers, pydantic models and dataclasses that are nested in a class or in an event's data."""

from annotationlib import Format
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields, is_dataclass
from functools import lru_cache
from itertools import islice
from typing import Any, Final, TypeVar, get_args, get_origin, get_type_hints, is_typeddict

lazy from rest_framework.fields import DictField

from .queries import QueryAttempted, interrupt_queries
from .sources import (
    MAX_NESTED_CLASSES,
    get_schema_class,
    get_serializer,
    get_serializer_fields,
    instantiate,
    is_pydantic,
    unwrap_list,
)

# A class and the prefix of its fields' paths, such as "customer.".
type NestedClass = tuple[str, Any]
# The types that a node has under each key. A node is such a type: a class, a serializer or a `_Map`.
type _Children = Mapping[str, list[Any]]

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


@dataclass(frozen=True, slots=True)
class _Map:
    """A dictionary with arbitrary keys, whose values have this type."""

    node: Any


@lru_cache(maxsize=MAX_NESTED_CLASSES)
def list_declared_classes(schema_class: Any) -> list[NestedClass]:
    """Return a class and those that its fields declare. A class that contains itself is followed once."""
    pending: list[tuple[str, Any, tuple[Any, ...]]] = [("", root, ()) for root in _list_roots(schema_class)]
    for prefix, node, parents in islice(pending, MAX_NESTED_CLASSES):
        if node not in parents:
            for key, children in _list_class_children(node).items():
                pending += [(f"{prefix}{key}.", child, (*parents, node)) for child in children]
    return [(prefix, node) for prefix, node, _ in pending]


def list_data_classes(data: object, schema_classes: Iterable[Any]) -> set[NestedClass]:
    """Return the classes of the objects in an event's data, which is described by any of `schema_classes`.

    This also finds what no declaration locates: the result of a serializer's method, the values of a
    dictionary, and each level of a tree. A pydantic model can contain itself, if it does not dump that value.
    """
    found: set[NestedClass] = set()

    def visit(value: Any, prefix: str, nodes: list[Any], parent_ids: tuple[int, ...]) -> None:
        if type(value) in _SCALARS or id(value) in parent_ids or (not nodes and _is_plain(value)):
            return
        parent_ids = (*parent_ids, id(value))
        if serializer := get_serializer(value):
            nodes = [*nodes, unwrap_list(serializer)]
        elif is_dataclass(type(value)) or is_pydantic(value):
            nodes = [*nodes, type(value)]
        if getattr(type(value), "__pydantic_root_model__", False):
            value = [value.root]
        if isinstance(value, list | tuple):
            for item in value:
                visit(item, prefix, nodes, parent_ids)
            return
        nodes = list(dict.fromkeys(nodes))
        found.update((prefix, _get_class(node)) for node in nodes)
        for key, item in _iter_items(value):
            if type(item) not in _SCALARS:
                below = [child for node in nodes for child in _list_nodes_below(node, key)]
                visit(item, f"{prefix}{key}.", below, parent_ids)

    visit(data, "", [root for cls in schema_classes for root in _list_roots(cls)], ())
    return found


def _is_plain(value: Any) -> bool:
    """Return whether a value has only built-in types. This is much faster than a visit."""
    if type(value) in (dict, list):
        return all(map(_is_plain, value.values() if type(value) is dict else value))
    return type(value) in _SCALARS


def _list_roots(schema_class: Any) -> list[Any]:
    """Return the class, and the type of its items if it is a root model."""
    is_root_model = getattr(schema_class, "__pydantic_root_model__", False)
    return list(_iter_nodes(schema_class, {})) if is_root_model else [schema_class]


def _iter_items(value: Any) -> Iterable[tuple[str, object]]:
    """Return an object's values by their keys in the data."""
    if isinstance(value, Mapping):
        return ((str(getattr(key, "value", key)), item) for key, item in value.items())
    if is_dataclass(type(value)):
        return ((field.name, getattr(value, field.name, None)) for field in fields(value))
    if is_pydantic(value):
        return _iter_pydantic_items(value)
    return ()


def _iter_pydantic_items(model: Any) -> Iterator[tuple[str, object]]:
    """A computed field is evaluated again only if it declares a nested class."""
    cls: Any = type(model)
    for name, key, _ in _iter_pydantic_fields(cls):
        if name in cls.model_computed_fields and _list_class_children(cls)[key]:
            yield key, getattr(model, name)
        elif name not in cls.model_fields or not cls.model_fields[name].exclude:
            yield key, vars(model).get(name)
    yield from (model.model_extra or {}).items()


def _list_nodes_below(node: Any, key: str) -> list[Any]:
    if _is_serializer_instance(node):  # Its fields can depend on its arguments and its context.
        field = get_serializer_fields(node).get(key)
        child = unwrap_list(field)
        return (
            [_Map(child) if isinstance(field, DictField) else child] if _is_serializer_instance(child) else []
        )
    if isinstance(node, _Map):
        return [node.node]
    return _list_class_children(node).get(key, [])


def _get_class(node: Any) -> Any:
    return type(node) if _is_serializer_instance(node) else node


def _is_serializer_instance(node: object) -> bool:
    return hasattr(type(node), "to_representation") and hasattr(type(node), "fields")


@lru_cache(maxsize=MAX_NESTED_CLASSES)
def _list_class_children(node: Any) -> _Children:
    cls = get_origin(node) or node
    if not isinstance(cls, type):  # A `_Map`, or a connection with a serializer function.
        return {}
    if hasattr(cls, "to_representation"):
        return _list_serializer_children(cls)
    if is_pydantic(cls):
        hints = {key: annotation for _, key, annotation in _iter_pydantic_fields(cls)}
    else:
        hints = _get_hints(cls) if is_dataclass(cls) or is_typeddict(cls) else {}
    arguments = dict(zip(getattr(cls, "__parameters__", ()), get_args(node), strict=False))
    return {key: list(_iter_nodes(annotation, arguments)) for key, annotation in hints.items()}


def _list_serializer_children(cls: Any) -> _Children:
    """The declared fields are known even if the others need a context, or a table that may not exist yet."""
    known_fields = dict(getattr(cls, "_declared_fields", {}))
    with suppress(QueryAttempted), interrupt_queries():
        known_fields |= get_serializer_fields(instantiate(cls))
    children: dict[str, list[Any]] = {}
    for name, field in known_fields.items():
        if _is_serializer_instance(unwrap_list(field)):
            child = get_schema_class(field)
            children[name] = [_Map(child) if isinstance(field, DictField) else child]
    return children


def _iter_pydantic_fields(cls: Any) -> Iterator[tuple[str, str, Any]]:
    """Yield each field's name, key and annotation. A model can be dumped with or without its aliases."""
    for name, field in cls.model_fields.items():
        for key in {name, field.serialization_alias or name}:
            yield name, key, field.annotation
    for name, field in cls.model_computed_fields.items():
        yield name, field.alias or name, field.return_type


def _get_hints(cls: type) -> dict[str, Any]:
    try:
        return get_type_hints(cls, localns={cls.__name__: cls}, format=Format.FORWARDREF)
    except Exception:  # Such a class cannot be a schema, and the objects in its instances are still found.
        return {}


def _iter_nodes(
    annotation: Any, arguments: Mapping[Any, Any], parents: tuple[Any, ...] = ()
) -> Iterator[Any]:
    """Yield the types of the objects that an annotation allows, directly or in lists."""
    if isinstance(annotation, TypeVar):
        annotation = arguments.get(annotation)
    origin = get_origin(annotation) or annotation
    inner = get_args(annotation)
    if origin in parents:  # An alias or a root model contains itself.
        return
    if getattr(origin, "__pydantic_root_model__", False):
        yield origin
        yield from _iter_nodes(origin.model_fields["root"].annotation, arguments, (*parents, origin))
    elif isinstance(origin, type) and (is_dataclass(origin) or is_pydantic(origin) or is_typeddict(origin)):
        yield annotation
    elif isinstance(origin, type) and issubclass(origin, Mapping) and inner:
        yield from map(_Map, _iter_nodes(inner[-1], arguments, parents))
    else:
        with suppress(Exception):  # A type alias can use names that only a type checker imports.
            if hasattr(origin, "__value__"):
                yield from _iter_nodes(origin.__value__, arguments, (*parents, origin))
        for argument in inner:
            yield from _iter_nodes(argument, arguments, parents)
