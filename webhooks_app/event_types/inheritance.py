"""Share personal fields between the event types whose data comes from the same class or connection."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from ..runtime.cache import ExpiringCache
from .connections import Connection, connections, find_connections
from .definition import EventType
from .sources import is_same_or_subclass
lazy from .nesting import NestedClass, list_data_classes, list_declared_classes

# The registered types by name.
type Types = Mapping[str, EventType]

# The personal fields of each class itself, without those of the classes that are nested in it.
_class_fields: ExpiringCache[Any, frozenset[str]] = ExpiringCache(max_entries=1_000)


def clear_class_fields() -> None:
    """Forget the personal fields of the classes, after a type or a connection has changed."""
    _class_fields.clear()


def share_personal_fields(definition: EventType, types: Types) -> dict[str, EventType]:
    """Return the types that inherit from a newly registered one, with their new personal fields."""
    return {
        name: inherit_personal_fields(types[name], types)
        for cls, _ in _list_declared_fields(definition)
        for name in _list_types_using(cls, types)
    }


def inherit_personal_fields(definition: EventType, types: Types) -> EventType:
    """Add the personal fields that other types declare for the classes of a type and of its connections."""
    known = set(definition.personal)
    added: set[str] = set()
    for version, cls in definition.schema_classes.items():
        added |= definition.select_fields(find_class_fields(cls, types) - known, version)
    for connection in find_connections(definition.name):
        if connection.schema_class not in definition.schema_classes.values():
            added |= find_class_fields(_get_builder(connection), types) - known
    if not added:
        return definition
    inherited = sorted((known | added) - set(definition.own_personal))
    return replace(definition, personal=(*definition.own_personal, *inherited))


def find_class_fields(schema_class: Any, types: Types) -> set[str]:
    """Return the personal fields that the registered types declare for a class, or for one nested in it."""
    return _join_paths(list_declared_classes(schema_class), types) if declares_class_fields(types) else set()


def find_data_fields(data: object, schema_classes: Iterable[Any], types: Types) -> set[str]:
    """Return the personal fields of the classes that have built an event's data, or parts of it."""
    return _join_paths(list_data_classes(data, filter(None, schema_classes)), types)


def declares_class_fields(types: Types) -> bool:
    """Return whether any personal field belongs to a class or a connection."""
    return any(map(_list_declared_fields, types.values()))


def _join_paths(classes: Iterable[NestedClass], types: Types) -> set[str]:
    return {prefix + path for prefix, cls in classes for path in _find_own_fields(cls, types)}


def _find_own_fields(schema_class: Any, types: Types) -> frozenset[str]:
    """Return the personal fields that the registered types declare for a class or its base classes."""
    paths = _class_fields.get(schema_class)
    if paths is None:
        paths = frozenset(
            path
            for definition in types.values()
            for cls, own_paths in _list_declared_fields(definition)
            if is_same_or_subclass(schema_class, cls)
            for path in own_paths
        )
        _class_fields.set(schema_class, paths, math.inf)
    return paths


def _list_declared_fields(definition: EventType) -> list[tuple[Any, set[str]]]:
    """Return each class or connection that builds a type's data, with the type's own personal fields."""
    if not definition.own_personal:
        return []
    paths = definition.select_fields(definition.own_personal)
    connected = [(_get_builder(connection), paths) for connection in find_connections(definition.name)]
    return [*definition.personal_by_class, *connected]


def _get_builder(connection: Connection) -> Any:
    """Return a connection's class, or else the connection, because a function can serve unrelated models."""
    return connection.schema_class or connection


def _list_types_using(schema_class: Any, types: Types) -> list[str]:
    """Return the registered types whose schema or connection has or nests the class, or a subclass of it."""
    uses = [(name, cls) for name, definition in types.items() for cls in definition.schema_classes.values()]
    for connection in connections.values():
        uses += [(name, _get_builder(connection)) for name in connection.events.values() if name in types]
    return [
        name
        for name, cls in uses
        if any(is_same_or_subclass(nested, schema_class) for _, nested in list_declared_classes(cls))
    ]
