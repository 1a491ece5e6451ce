"""Copy the attributes that a project sets on an instance to another instance of the same row.

Fields and relations are never copied, because the serializer must see their stored values. Neither are
caches of them.
"""

import copy
import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

from django.core.exceptions import ObjectDoesNotExist
from django.db.models import ForeignObjectRel, Model
from django.db.models.base import ModelState

# The maximum number of loaded relations to follow. A loop that links each row to the previous one loads a
# chain of any length, and each step costs a query.
MAX_RELATION_DEPTH: Final = 4
_DJANGO_STATE_ATTRIBUTES: Final = frozenset(dir(ModelState))
_PREFETCH_CACHE: Final = "_prefetched_objects_cache"
_CONTAINERS: Final = (dict, list, set, tuple)


@dataclass(frozen=True, slots=True)
class Attributes:
    """The attributes of an instance at one moment.

    Attributes:
        names: The names of everything that the instance had, or None if there was no instance.
        related: The attributes of the related objects that the instance had loaded, by accessor name.
        state: The attributes of `instance._state`, where some field trackers are kept.
    """

    pk: Any = None
    values: Mapping[str, Any] = field(default_factory=dict)
    related: Mapping[str, "Attributes"] = field(default_factory=dict)
    names: frozenset[str] | None = None
    state: Mapping[str, Any] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.values or self.related or self.state)

    def copy_to(self, row: Model) -> None:
        """Set the attributes on `row`, and on each related object that is still the same one."""
        vars(row).update(self.values)
        vars(row._state).update(self.state)
        for name, attributes in self.related.items():
            related_row = get_related(row, name)
            if related_row is not None and has_pk(related_row, attributes.pk):
                attributes.copy_to(related_row)

    def take_others_from(self, row: Model) -> dict[str, Any]:
        """Remove and return the attributes that only `row` has, because it was loaded instead of created.

        An example is a copy of the loaded values, which would make a new row look like an unchanged one.
        """
        if self.names is None:
            return {}
        others = [name for name, _ in _list_attributes(row) if name not in self.names]
        annotations = row._meta.base_manager.all().query.annotations if others else ()
        return {name: vars(row).pop(name) for name in others if name not in annotations}


NO_ATTRIBUTES: Final = Attributes()


def capture_attributes(instance: Model | None, path: tuple[int, ...] = ()) -> Attributes:
    """Return the current attributes of `instance`. `path` identifies the instances that lead to it."""
    if instance is None or id(instance) in path or len(path) > MAX_RELATION_DEPTH:
        return NO_ATTRIBUTES
    values = {
        name: value
        for name, value in _list_attributes(instance)
        if not _holds_related_rows(instance, name, value)
    }
    related = {
        name: attributes
        for name, related_object in get_loaded_relations(instance).items()
        if (attributes := capture_attributes(related_object, (*path, id(instance))))
    }
    state = {
        name: value
        for name, value in vars(instance._state).items()
        if name not in _DJANGO_STATE_ATTRIBUTES and not name.startswith("webhooks_")
    }
    return Attributes(
        instance.pk,
        _freeze_attributes(instance, values) if values else {},
        related,
        frozenset(vars(instance)),
        _freeze_attributes(instance, state) if state else {},
    )


def has_related_rows_in_memory(instance: Model) -> bool:
    """Return whether a package keeps related rows on `instance`, which its `save()` may be about to store."""
    return any(_holds_related_rows(instance, name, value) for name, value in _list_attributes(instance))


def get_loaded_relations(instance: Model) -> dict[str, Model]:
    """Return the objects that the foreign keys and one-to-one relations have loaded, by accessor name."""
    # A lazy object, such as `request.user`, returns methods that are bound to the real instance.
    return {
        name: cast("Any", loaded).get_deferred_fields.__self__
        for name, loaded in instance._state.fields_cache.items()
        if isinstance(loaded, Model)
    }


def get_related(row: Model, name: str) -> Model | None:
    """Return the object that a foreign key or one-to-one relation leads to, or None if there is none."""
    try:
        return getattr(row, name, None)
    except ObjectDoesNotExist:
        return None


def has_pk(row: Model, pk: Any) -> bool:
    """Return whether a stored row has this primary key, which may be a UUID or a number as a string."""
    return bool(row.pk == pk or str(row.pk) == pk)


def _list_attributes(instance: Model) -> Iterator[tuple[str, Any]]:
    """Yield the attributes that belong neither to Django nor to a descriptor, such as a cached property."""
    values = vars(instance)
    for name in values.keys() - _get_django_attributes(type(instance)):
        class_attribute = next((vars(cls)[name] for cls in type(instance).__mro__ if name in vars(cls)), None)
        if not hasattr(class_attribute, "__get__"):
            yield name, values[name]


@functools.cache
def _get_django_attributes(model: Any) -> frozenset[str]:
    return frozenset({"_state", _PREFETCH_CACHE, *(field.attname for field in model._meta.concrete_fields)})


def _holds_related_rows(instance: Model, name: str, value: Any) -> bool:
    """Return whether an attribute is a private substitute for the stored rows of a relation.

    django-parler and django-modelcluster, like Django's own prefetch cache, use a dictionary with the rows of
    each relation. Any other private collection counts if it has a related row that was never saved.
    """
    if not name.startswith("_") or not issubclass(type(value), _CONTAINERS) or not value:
        return False
    relations = _get_relations_to_many(instance)
    items = list(_flatten(value))
    rows = [item for item in items if issubclass(type(item), tuple(relations.values()))]
    if any(row._state.adding for row in rows):
        return True
    return (
        isinstance(value, dict)
        and all(key in relations or key in relations.values() for key in value)
        and all(issubclass(type(item), Model) or not item for item in items)
    )


def _get_relations_to_many(instance: Model) -> dict[Any, Any]:
    """Return the related model for the accessor name of each relation that leads to many rows."""
    return {
        relation.get_accessor_name() if isinstance(relation, ForeignObjectRel) else relation.name: model
        for relation in instance._meta.get_fields()
        if (relation.one_to_many or relation.many_to_many) and (model := relation.related_model)
    }


def _flatten(value: Any, depth: int = 3) -> Iterator[Any]:
    if depth and issubclass(type(value), _CONTAINERS):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _flatten(item, depth - 1)
    else:
        yield value


def _freeze_attributes(instance: Model, values: Mapping[str, Any]) -> dict[str, Any]:
    """Copy the values that would otherwise change with the instance.

    A field tracker is reset when the save ends, but the row can be serialized after that. Collections are
    therefore copied, and so are objects that refer to the instance. Other objects are shared.
    """
    twin = object.__new__(type(instance))
    vars(twin).update(vars(instance))
    copies: dict[int, Any] = {id(instance): twin}

    def freeze(value: Any) -> Any:
        if id(value) in copies:
            return copies[id(value)]
        kind = type(value)  # isinstance() would evaluate a lazy object, such as `request.user`.
        if issubclass(kind, dict | list | set) and kind.__module__ in ("builtins", "collections"):
            frozen = copies[id(value)] = copy.copy(value)
            if not isinstance(value, set):
                for key, item in value.items() if isinstance(value, dict) else enumerate(value):
                    frozen[key] = freeze(item)
            return frozen
        if _refers_to(value, instance):
            frozen = copies[id(value)] = object.__new__(kind)
            vars(frozen).update({name: freeze(item) for name, item in vars(value).items()})
            return frozen
        return value

    frozen_values = {name: freeze(value) for name, value in values.items()}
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
