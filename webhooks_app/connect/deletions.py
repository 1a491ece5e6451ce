"""Serialize a row that is about to be deleted, and whose file or related objects may already be gone."""

from typing import Any

from django.db.models import FileField, Model

from .attributes import capture_attributes
from .bindings import DELETED, Binding
from .instances import load_row
from .snapshots import EXCLUDED, Occasion, Snapshot, suppress_serializer_errors, take_snapshot


def take_deletion_snapshot(binding: Binding, instance: Model, using: str) -> Snapshot:
    """Serialize the stored row. Whatever was deleted before it is taken from `instance`."""
    row = load_row(binding.model, binding.get_pk(instance), using, lock=binding.condition is not None)
    if row is None:
        return EXCLUDED
    attributes = capture_attributes(instance)
    event_types = [binding.events[DELETED]]
    with suppress_serializer_errors():  # The instance's caches are better than an empty relation.
        return take_snapshot(
            binding,
            row,
            using,
            event_types,
            attributes=attributes,
            occasion=Occasion.DELETION,
            can_hide=False,
        )
    # The first instance has cached the deleted objects, which could then no longer be hidden.
    row = load_row(binding.model, binding.get_pk(instance), using) or row
    vars(row).update(_get_files_and_caches(instance))
    return take_snapshot(binding, row, using, event_types, attributes=attributes, occasion=Occasion.DELETION)


def _get_files_and_caches(instance: Model) -> dict[str, Any]:
    columns = {field.attname for field in instance._meta.concrete_fields if not isinstance(field, FileField)}
    return {name: value for name, value in vars(instance).items() if name not in {"_state", *columns}}
