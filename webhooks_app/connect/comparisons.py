"""Decide for `only_if_changed` what the columns of a row say about its event."""

from collections.abc import Mapping
from typing import Any

from django.db.models import Model

from ..core.events.changed_fields import has_changed
from .attributes import NO_ATTRIBUTES
from .bindings import Binding
from .columns import differs, find_read_columns, split_columns
from .instances import load_row
from .snapshots import (
    Occasion,
    Snapshot,
    get_audience,
    read_columns,
    suppress_serializer_errors,
    take_snapshot,
)


def has_same_columns(binding: Binding, before: Snapshot | None, row: Model) -> bool:
    """Return whether a stored row is known to have the same event, without serializing it."""
    if before is None or not before.columns or before.has_waiting_change:
        return False
    read = find_read_columns(binding)
    if read is None or read.has_related_rows:
        return False
    changed = _list_changed(before, read_columns(row)) - _list_save_times(binding)
    return not any(split_columns(binding, "", changed))


def has_only_new_save_times(
    binding: Binding, before: Snapshot | None, after: Snapshot, *, pk: Any, using: str
) -> bool:
    """Return whether two snapshots differ only because of `auto_now` fields, which every save changes.

    The data can show these under any name, so the row is serialized with their earlier values.
    """
    if before is None or before.draft is None or after.draft is None or before.has_waiting_change:
        return False
    changed = _list_changed(before, after.columns)
    save_times = changed & _list_save_times(binding)
    is_same_audience = get_audience(before.draft) == get_audience(after.draft)
    if not (save_times and is_same_audience) or split_columns(binding, "", changed - save_times)[0]:
        return False
    if _list_overlaid(before) != _list_overlaid(after):
        return False
    if (row := load_row(binding.model, pk, using)) is None:
        return False
    vars(row).update({column.attname: before.columns[column] for column in save_times})
    with suppress_serializer_errors():
        types = binding.events.values()
        earlier = take_snapshot(binding, row, using, types, attributes=NO_ATTRIBUTES, occasion=Occasion.OTHER)
        return not has_changed(before.stored_data, earlier.stored_data, ())
    return False


def _list_overlaid(snapshot: Snapshot) -> Any:
    """Return the part of the data that the attributes of the project's instance have changed."""
    data = snapshot.draft and snapshot.draft.data
    if isinstance(data, dict) and isinstance(snapshot.stored_data, dict):
        return {name: value for name, value in data.items() if snapshot.stored_data.get(name) != value}
    return None if data == snapshot.stored_data else data


def _list_changed(before: Snapshot, columns: Mapping[Any, Any]) -> set[Any]:
    return {
        column
        for column, value in before.columns.items()
        if column not in columns or differs(column, value, columns[column])
    }


def _list_save_times(binding: Binding) -> set[Any]:
    """A project that lists the fields to compare decides about these itself."""
    if binding.only_if_changed is not True:
        return set()
    return {column for column in binding.model._meta.concrete_fields if getattr(column, "auto_now", False)}
