"""Serialize a connected row, and compare the result with an earlier one."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any, Final

from django.db import DatabaseError, InterfaceError
from django.db.models import Model

from ..conf import current
from ..core import strict_json
from ..core.changed_fields import add_previous_values, has_changed
from ..core.json_numbers import loads_exact
from ..events import prepare
from ..exceptions import InvalidEvent
from ..pipeline.emit import Draft, to_json_value
from ..subscribers import is_draft_subscribed
from .bindings import Binding

# The arguments of `emit()` that apply only to saves and deletions. Projects derive them from columns such as
# a version number or a modification time, and a relation change does not update those columns.
_SAVE_ARGUMENTS: Final = ("event_id", "occurred_at")


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A row at one moment. `draft` is None if the row fails the condition or has no subscribers."""

    is_included: bool
    draft: Draft | None = None


EXCLUDED: Final = Snapshot(is_included=False)


def take_snapshot(
    binding: Binding, row: Model, using: str, event_types: Collection[str], *, is_save: bool
) -> Snapshot:
    """Serialize a row for an event that will have one of `event_types`."""
    if binding.condition is not None and not binding.condition(row):
        return EXCLUDED
    if not event_types:
        return Snapshot(is_included=True)
    values = {
        name: getter(row)
        for name, getter in binding.getters.items()
        if is_save or name not in _SAVE_ARGUMENTS
    }
    draft = prepare({"type": next(iter(event_types)), "data": None, **values}, using)
    if binding.skip_unsubscribed and not _may_be_subscribed(draft, event_types, using):
        return Snapshot(is_included=True)
    draft.data = binding.serializer(row)
    if binding.only_if_changed:
        draft.data = _to_json(draft.data)
    return Snapshot(True, draft)


def _may_be_subscribed(draft: Draft, event_types: Collection[str], using: str) -> bool:
    try:
        return is_draft_subscribed(draft, event_types)
    except (DatabaseError, InterfaceError):
        if using == current().DATABASE:
            raise
        return True  # An outage of the app's database must not stop saves in another database.


def _to_json(data: Any) -> Any:
    try:
        return loads_exact(strict_json.encode(data, default=to_json_value))
    except strict_json.PayloadError as error:
        raise InvalidEvent(f"/data{error.path}", error.message) from None


def is_unchanged(binding: Binding, before: Draft | None, after: Draft) -> bool:
    """Return whether `only_if_changed` suppresses an update. It never does if the recipients change."""
    if not binding.only_if_changed or before is None or _get_audience(before) != _get_audience(after):
        return False
    paths = () if isinstance(binding.only_if_changed, bool) else binding.only_if_changed
    return not has_changed(before.data, after.data, paths)


def with_previous_values(binding: Binding, before: Draft | None, after: Draft) -> Draft:
    """Add the previous values if the binding asks for them, unless they belong to other recipients."""
    if not binding.include_previous or before is None or _get_audience(before) != _get_audience(after):
        return after
    return replace(after, data=add_previous_values(before.data, after.data))


def _get_audience(draft: Draft) -> tuple[str | None, ...]:
    return draft.tenant_id, draft.identity_id, draft.environment, draft.channels
