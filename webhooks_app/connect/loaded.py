"""Decide what a new instance gets for the relations that the project's instance had loaded.

A relation gives its stored row, with the class and the attributes of the loaded object. If no row is stored,
the loaded object can be its *substitute*. The decision is made when the relation is first read, so that the
other relations cost no query.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Flag, auto
from functools import partial
from typing import Any

from django.core.exceptions import ObjectDoesNotExist
from django.db.models import ForeignObject, Model, QuerySet

from .attributes import Attributes, LoadedObject
from .instances import load_row
from .internals.models import get_relation_cache, set_relation_cache
from .relations import get_concrete_model


class Substitute(Flag):
    """The kinds of loaded objects that can take the place of a missing row."""

    NONE = 0
    # The deleted object of a reverse one-to-one relation.
    DELETED = auto()
    # The unsaved object of a reverse one-to-one relation in `related`. Its own save will report it.
    WATCHED = auto()
    OTHER = auto()
    UNWANTED = DELETED | WATCHED
    ALL = UNWANTED | OTHER


class _LazyCache(dict[str, Any]):
    """A cache of related objects that calls a function before an entry is first used."""

    def __init__(self, entries: dict[str, Any], pending: dict[str, Callable[[], None]]) -> None:
        super().__init__(entries)
        self._pending = pending

    def __getitem__(self, name: str) -> Any:
        self._fill(name)
        return super().__getitem__(name)

    def __contains__(self, name: Any) -> bool:
        self._fill(name)
        return super().__contains__(name)

    def copy(self) -> dict[str, Any]:
        """Return a plain dictionary. Django calls this to copy or pickle the instance."""
        for name in list(self._pending):
            self._fill(name)
        return super().copy()

    def _fill(self, name: str) -> None:
        if fill := self._pending.pop(name, None):
            fill()


@dataclass(slots=True)
class Overlay:
    """Adds what the project's instance had to a new instance of its row, and to that row's relations.

    Attributes:
        is_deletion: Whether the row is about to be deleted.
        is_save: Whether the row has just been saved. Only then can an unsaved object belong to it.
        prefers_loaded: Whether a save uses a loaded object even if its row is stored.
        hidden: The substitutes whose relations stay empty.
        substitutes: The substitutes that have been read so far.
        is_used: Whether anything has been added so far.
    """

    is_deletion: bool = False
    is_save: bool = False
    prefers_loaded: bool = False
    hidden: Substitute = Substitute.NONE
    substitutes: Substitute = Substitute.NONE
    is_used: bool = False

    def apply(self, row: Model, attributes: Attributes, related: Collection[str]) -> None:
        """Add `attributes` to `row`. `related` has the paths from `row` whose changes emit events."""
        self.is_used |= attributes.copy_to(row)
        if self.is_deletion:
            _restore_deleted_keys(row, attributes)
        if attributes.related:
            pending: dict[str, Callable[[], None]] = {
                name: partial(self._fill_relation, row, name, loaded, related)
                for name, loaded in attributes.related.items()
            }
            set_relation_cache(row, _LazyCache(get_relation_cache(row), pending))

    def _fill_relation(self, row: Model, name: str, loaded: LoadedObject, related: Collection[str]) -> None:
        instance = loaded.get_instance_with_pk()
        nested = [path.partition("__")[2] for path in related if path.partition("__")[0] == name]
        if self.is_save and self.prefers_loaded and not nested and _leads_to(row, name, instance):
            self._set_related(row, name, instance)
            return
        stored = _get_related(row, name)
        if stored is None:
            kind = self._classify_substitute(row, name, loaded, is_watched=bool(nested))
            if kind & ~self.hidden:
                self.substitutes |= kind
                self._set_related(row, name, instance)
        # If the overlay is applied again, the relation can already hold the project's own object.
        elif stored._state is not instance._state and _is_same_row(stored, instance):
            if not isinstance(stored, type(instance)):
                stored = load_row(type(instance), instance.pk, str(stored._state.db)) or stored
                self._set_related(row, name, stored)
            self.apply(stored, loaded.attributes, nested)

    def _classify_substitute(
        self, row: Model, name: str, loaded: LoadedObject, *, is_watched: bool
    ) -> Substitute:
        """Return NONE for a relation that was changed or cleared, because it can determine the tenant."""
        is_unsaved = loaded.instance._state.adding
        if is_unsaved and not self.is_save:
            return Substitute.NONE
        if self.is_deletion:
            belongs_to_row = not _exists(type(loaded.instance), "pk", loaded.pk)
        elif _get_forward_field(row, name) is not None:
            belongs_to_row = _leads_to(row, name, loaded.get_instance_with_pk())
        elif is_unsaved:
            return Substitute.WATCHED if is_watched else Substitute.OTHER
        elif is_watched:
            # Receivers must learn that a reverse one-to-one relation in `related` has lost its row.
            return Substitute.NONE
        elif _exists(type(loaded.instance), "pk", loaded.pk):
            belongs_to_row = self.is_save and _is_assigned_to(row, name, loaded.instance)
        else:
            return Substitute.OTHER if self.prefers_loaded else Substitute.DELETED
        return Substitute.OTHER if belongs_to_row else Substitute.NONE

    def _set_related(self, row: Model, name: str, instance: Model) -> None:
        get_relation_cache(row)[name] = instance
        self.is_used = True


def _restore_deleted_keys(row: Model, attributes: Attributes) -> None:
    """Fill the foreign keys of `row` that are empty because their object was deleted."""
    for field, key in attributes.keys.items():
        is_empty = field.attname in vars(row) and vars(row)[field.attname] is None
        if is_empty and not _exists(field.related_model, field.target_field.name, key):
            vars(row)[field.attname] = key
            field.set_cached_value(row, None)


def _get_related(row: Model, name: str) -> Model | None:
    try:
        return getattr(row, name, None)
    except ObjectDoesNotExist:
        return None


def _get_forward_field(row: Model, name: str) -> Any:
    fields = (*row._meta.fields, *row._meta.private_fields)
    return next((field for field in fields if field.name == name), None)


def _leads_to(row: Model, name: str, instance: Model) -> bool:
    """Return False if the stored foreign key does not name `instance`. Django checks a generic one itself."""
    field = _get_forward_field(row, name)
    if not isinstance(field, ForeignObject):
        return True
    return all(
        stored is not None and target.to_python(key) == stored
        for target, key, stored in zip(
            field.foreign_related_fields,
            field.get_foreign_related_value(instance),
            field.get_local_related_value(row),
            strict=True,
        )
    )


def _is_assigned_to(row: Model, name: str, instance: Model) -> bool:
    """Return whether `instance`, which a reverse one-to-one relation had loaded, has `row` as its object."""
    relation = getattr(getattr(type(row), name, None), "related", None)
    assigned = relation.field.get_cached_value(instance, None) if relation else None
    return assigned is not None and _is_same_row(row, assigned)


def _is_same_row(stored: Model, instance: Model) -> bool:
    """Either object can belong to a child model, and a key can be a UUID or a number as a string."""
    for model in (type(stored), type(instance)):
        table = get_concrete_model(model)
        if isinstance(stored, table) and isinstance(instance, table):
            stored_key = getattr(stored, table._meta.pk.attname)
            return getattr(instance, table._meta.pk.attname) in (stored_key, str(stored_key))
    return False


def _exists(model: Any, field_name: str, key: Any) -> bool:
    return key is not None and QuerySet(model).filter(**{field_name: key}).exists()
