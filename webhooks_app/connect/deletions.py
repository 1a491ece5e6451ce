"""Serialize a row that is about to be deleted, and whose file or related objects may already be gone."""

from typing import Any

from django.db.models import FileField, ForeignKey, Model, QuerySet

from ..db.routers import read_from
from .attributes import MAX_RELATION_DEPTH, capture_attributes, get_loaded_relations, get_related, has_pk
from .bindings import DELETED, Binding
from .instances import load_row
from .snapshots import EXCLUDED, Snapshot, suppress_serializer_errors, take_snapshot


def take_deletion_snapshot(binding: Binding, instance: Model, using: str) -> Snapshot:
    """Serialize the stored row. Whatever was deleted before it is taken from `instance`."""
    row = load_row(binding.model, binding.get_pk(instance), using, lock=binding.condition is not None)
    if row is None:
        return EXCLUDED
    with read_from(using):
        _restore_deleted_relations(row, instance, ())
    attributes = capture_attributes(instance)
    event_types = [binding.events[DELETED]]
    with suppress_serializer_errors():
        return take_snapshot(binding, row, using, event_types, attributes=attributes, is_save=True)
    vars(row).update(_get_files_and_caches(instance))
    return take_snapshot(binding, row, using, event_types, attributes=attributes, is_save=True)


def _restore_deleted_relations(row: Model, instance: Model, path: tuple[int, ...]) -> None:
    """Fill the relations of `row` that are empty because their object was deleted.

    A relation that was changed or cleared keeps its stored value, because it can determine the tenant.
    """
    if id(instance) in path or len(path) > MAX_RELATION_DEPTH:
        return
    for field in row._meta.concrete_fields:
        if isinstance(field, ForeignKey) and vars(row).get(field.attname) is None:
            key = vars(instance).get(field.attname)
            if key is not None and not _exists(field.related_model, field.target_field.name, key):
                vars(row)[field.attname] = key
                field.set_cached_value(row, None)
    for name, loaded in get_loaded_relations(instance).items():
        if loaded._state.adding:
            continue
        stored = get_related(row, name)
        if stored is not None and has_pk(stored, loaded.pk):
            _restore_deleted_relations(stored, loaded, (*path, id(instance)))
        elif stored is None and not _exists(type(loaded), "pk", loaded.pk):
            row._state.fields_cache[name] = loaded


def _exists(model: Any, field_name: str, key: Any) -> bool:
    return key is not None and QuerySet(model).filter(**{field_name: key}).exists()


def _get_files_and_caches(instance: Model) -> dict[str, Any]:
    columns = {field.attname for field in instance._meta.concrete_fields if not isinstance(field, FileField)}
    return {name: value for name, value in vars(instance).items() if name not in {"_state", *columns}}
