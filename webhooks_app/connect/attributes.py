"""Copy the attributes that a project sets on an instance to another instance of the same row.

Fields and relations are never copied, because the serializer must see their stored values. Neither are
caches of them.
"""

import copy
import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

from django.db.models import ForeignKey, Model
from django.db.models.base import ModelState

from .internals.models import PREFETCH_CACHE, get_relation_cache, set_relation_cache

# The maximum number of loaded relations to follow. A loop that links each row to the previous one loads a
# chain of any length.
_MAX_RELATION_DEPTH: Final = 4
# The maximum number of values to visit in one attribute. The job of an import can hold all its input, and is
# saved or referred to for each row.
_MAX_VISITED_VALUES: Final = 200
_DJANGO_STATE_ATTRIBUTES: Final = frozenset(dir(ModelState))
# The attributes in which django-parler and django-modelcluster keep a substitute for a relation's rows.
_PACKAGE_CACHES: Final = ("_translations_cache", "_cluster_related_objects")
_CACHES: Final = (PREFETCH_CACHE, *_PACKAGE_CACHES)


@dataclass(frozen=True, slots=True)
class Attributes:
    """The attributes of an instance at one moment.

    Attributes:
        keys: The value of each foreign key that was not empty.
        names: The names of everything that the instance had, or None if there was no instance.
        related: The related objects that the instance had loaded, by accessor name.
        state: The attributes of `instance._state`, where some field trackers are kept.
    """

    values: Mapping[str, Any] = field(default_factory=dict)
    related: Mapping[str, LoadedObject] = field(default_factory=dict)
    names: frozenset[str] | None = None
    state: Mapping[str, Any] = field(default_factory=dict)
    keys: Mapping[Any, Any] = field(default_factory=dict)

    def copy_to(self, row: Model) -> bool:
        """Set the instance's own attributes on `row`, and return whether there are any."""
        vars(row).update(self.values)
        vars(row._state).update(self.state)
        return bool(self.values or self.state)

    def take_others_from(self, row: Model) -> dict[str, Any]:
        """Remove and return the attributes that only `row` has, because it was loaded instead of created.

        An example is a copy of the loaded values, which would make a new row look like an unchanged one.
        """
        if self.names is None:
            return {}
        others = [name for name, _ in _list_attributes(row) if name not in self.names]
        annotations = row._meta.base_manager.all().query.annotations if others else ()
        return {name: vars(row).pop(name) for name in others if name not in annotations}


@dataclass(frozen=True, slots=True)
class LoadedObject:
    """A related object that an instance had loaded, with its primary key and attributes at that moment."""

    instance: Model
    pk: Any
    attributes: Attributes

    def get_instance_with_pk(self) -> Model:
        """Return the object, or a copy if a deletion has since cleared its key or a loaded object's."""
        is_cleared = self.instance.pk is None and self.pk is not None
        copies = {
            name: instance
            for name, loaded in self.attributes.related.items()
            if (instance := loaded.get_instance_with_pk()) is not loaded.instance
        }
        if not (is_cleared or copies):
            return self.instance
        twin = copy_row(self.instance)
        get_relation_cache(twin).update(copies)
        if is_cleared:
            twin.pk = self.pk
        return twin


NO_ATTRIBUTES: Final = Attributes()


def capture_attributes(instance: Model | None, path: tuple[int, ...] = ()) -> Attributes:
    """Return the current attributes of `instance`. `path` identifies the instances that lead to it."""
    if instance is None:
        return NO_ATTRIBUTES
    values = dict(_list_attributes(instance))
    related = {
        name: LoadedObject(loaded, loaded.pk, capture_attributes(loaded, (*path, id(instance))))
        for name, loaded in _get_loaded_relations(instance).items()
        if len(path) < _MAX_RELATION_DEPTH and loaded is not instance and id(loaded) not in path
    }
    state = {
        name: value
        for name, value in vars(instance._state).items()
        if name not in _DJANGO_STATE_ATTRIBUTES and not name.startswith("webhooks_")
    }
    keys = {
        column: key
        for column in instance._meta.concrete_fields
        if isinstance(column, ForeignKey) and (key := vars(instance).get(column.attname)) is not None
    }
    return Attributes(
        _freeze_attributes(instance, values, is_related=bool(path)) if values else {},
        related,
        frozenset(vars(instance)),
        _freeze_attributes(instance, state, is_related=bool(path)) if state else {},
        keys,
    )


def has_related_rows_in_memory(instance: Model) -> bool:
    """Return whether a package keeps related rows on `instance`, which its `save()` may be about to store."""
    return any(vars(instance).get(name) for name in _PACKAGE_CACHES)


def _get_loaded_relations(instance: Model) -> dict[str, Model]:
    """Return the objects that the foreign keys and one-to-one relations have loaded, by accessor name."""
    # A lazy object, such as `request.user`, returns methods that are bound to the real instance.
    return {
        name: cast("Any", loaded).get_deferred_fields.__self__
        for name, loaded in get_relation_cache(instance).items()
        if isinstance(loaded, Model)
    }


def _list_attributes(instance: Model) -> Iterator[tuple[str, Any]]:
    """Yield the attributes that belong neither to Django nor to a descriptor, such as a cached property."""
    values = vars(instance)
    for name in values.keys() - _get_django_attributes(type(instance)):
        class_attribute = next((vars(cls)[name] for cls in type(instance).__mro__ if name in vars(cls)), None)
        if not hasattr(class_attribute, "__get__"):
            yield name, values[name]


@functools.cache
def _get_django_attributes(model: Any) -> frozenset[str]:
    return frozenset({"_state", *_CACHES, *(field.attname for field in model._meta.concrete_fields)})


def copy_row(instance: Model) -> Model:
    """Return a shallow copy with its own cache of relations. `copy.copy()` would run the project's hooks."""
    twin = _copy_instance(instance)
    twin._state = copy.copy(twin._state)
    set_relation_cache(twin, get_relation_cache(twin).copy())
    return twin


def _copy_instance(instance: Model) -> Model:
    twin = object.__new__(type(instance))
    vars(twin).update(vars(instance))
    return twin


def _freeze_attributes(instance: Model, values: Mapping[str, Any], *, is_related: bool) -> dict[str, Any]:
    """Copy the values that would otherwise change with the instance.

    A field tracker is reset when the save ends, but the row can be serialized after that. Collections are
    therefore copied, and so are objects that refer to the instance. Other objects are shared. So are the
    items of a large collection, and the collection itself if `instance` is a related object.
    """
    twin = _copy_instance(instance)
    copies: dict[int, Any] = {id(instance): twin}
    remaining = _MAX_VISITED_VALUES

    def freeze(value: Any) -> Any:
        nonlocal remaining
        if id(value) in copies:
            return copies[id(value)]
        kind = type(value)  # isinstance() would evaluate a lazy object, such as `request.user`.
        if issubclass(kind, dict | list | set) and kind.__module__ in ("builtins", "collections"):
            if len(value) > remaining:
                return value if is_related else copy.copy(value)
            remaining -= len(value)
            frozen = copies[id(value)] = copy.copy(value)
            if not isinstance(value, set):
                for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                    frozen[key] = freeze(item)
            return frozen
        if kind in (frozendict, tuple) and len(value) <= remaining:  # Their items can change.
            remaining -= len(value)
            items = map(freeze, value if kind is tuple else value.values())
            return kind(items if kind is tuple else zip(value, items, strict=True))
        if _refers_to(value, instance):
            frozen = copies[id(value)] = object.__new__(kind)
            vars(frozen).update({name: freeze(item) for name, item in vars(value).items()})
            return frozen
        return value

    frozen_values = {}
    for name, value in values.items():
        remaining = _MAX_VISITED_VALUES
        frozen_values[name] = freeze(value)
    vars(twin).update(frozen_values)
    return frozen_values


def _refers_to(value: Any, instance: Model) -> bool:
    """Return whether `value` is a plain object, which can be copied safely, that refers to `instance`."""
    kind: Any = type(value)
    is_plain = (
        kind.__new__ is object.__new__
        and kind.__dictoffset__
        and not issubclass(kind, Model)
        and not hasattr(kind, "__del__")
        and not getattr(kind, "__slots__", ())
    )
    return bool(is_plain) and any(item is instance for item in vars(value).values())
