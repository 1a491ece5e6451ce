"""Serialize a connected row, and compare the result with an earlier one."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

from django.db import DatabaseError, InterfaceError
from django.db.models import Model

from ..conf import current
from ..core.events.changed_fields import PREVIOUS, find_previous_values, has_changed
from ..core.json import strict_json
from ..core.json.numbers import loads_exact
from ..core.matching.debounce import get_row_key
from ..db.routers import read_from
from ..events import prepare
from ..exceptions import InvalidEvent
from ..pipeline.emitting.emit import Draft, to_json_value
from ..subscribers import is_draft_subscribed
from .attributes import Attributes
from .bindings import Binding
from .instances import load_row
from .loaded import Overlay
from .relations import get_concrete_model
from .schemas import get_schema

# The arguments of `emit()` that apply only to saves and deletions. Projects derive them from columns such as
# a version number or a modification time, and a relation change does not update those columns.
_SAVE_ARGUMENTS: Final = ("event_id", "occurred_at")


class Occasion(Enum):
    """Why a row is serialized. `OTHER` is a relation change, or the state before a write."""

    SAVE = auto()
    DELETION = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A row at one moment.

    Attributes:
        draft: The event. It is None if the row fails the condition or has no subscribers.
        stored_data: With `only_if_changed`, the data without the project's attributes. An attribute can
            have its new value before the write, and would then hide the change.
    """

    is_included: bool
    draft: Draft | None = None
    stored_data: Any = None


EXCLUDED: Final = Snapshot(is_included=False)


def take_snapshot(
    binding: Binding,
    row: Model,
    using: str,
    event_types: Collection[str],
    *,
    attributes: Attributes,
    occasion: Occasion,
) -> Snapshot:
    """Copy `attributes` to a stored row, and serialize it for an event that has one of `event_types`."""
    overlay = Overlay(
        is_deletion=occasion is Occasion.DELETION,
        is_save=occasion is Occasion.SAVE,
        prefers_loaded=occasion is Occasion.SAVE and binding.use_loaded_relations,
    )
    with read_from(using):
        overlay.apply(row, attributes, binding.related)
        snapshot = None
        if others := attributes.take_others_from(row):
            with suppress_serializer_errors():  # The serializer may require one of them.
                snapshot = _serialize(binding, row, using, event_types, occasion=occasion)
            vars(row).update(others)
        snapshot = snapshot or _serialize(binding, row, using, event_types, occasion=occasion)
        if snapshot.draft is None or not binding.only_if_changed:
            return snapshot
        snapshot.draft.data = stored_data = _to_json(snapshot.draft.data)
        if overlay.is_used:
            with suppress_serializer_errors():  # The serializer may require an attribute.
                stored_data = _to_json(
                    binding.serializer(load_row(binding.model, binding.get_pk(row), using))
                )
        return replace(snapshot, stored_data=stored_data)


@contextmanager
def suppress_serializer_errors() -> Iterator[None]:
    """Ignore an error from the project's code. A database error has ended the transaction, and is raised."""
    try:
        yield
    except (DatabaseError, InterfaceError):
        raise
    except Exception:
        return


def _serialize(
    binding: Binding, row: Model, using: str, event_types: Collection[str], *, occasion: Occasion
) -> Snapshot:
    if binding.condition is not None and not binding.condition(row):
        return EXCLUDED
    if not event_types:
        return Snapshot(is_included=True)
    values = {
        name: getter(row)
        for name, getter in binding.getters.items()
        if occasion is not Occasion.OTHER or name not in _SAVE_ARGUMENTS
    }
    draft = prepare({"type": next(iter(event_types)), "data": None, **values}, using)
    table = get_concrete_model(binding.model)._meta.label_lower
    if schema := get_schema(binding.model, using):
        table = f"{schema}.{table}"
    draft.row_key = get_row_key(using, table, binding.get_pk(row))
    if binding.skip_unsubscribed and not _may_be_subscribed(draft, event_types, using):
        return Snapshot(is_included=True)
    draft.data = binding.serializer(row)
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


def is_unchanged(binding: Binding, before: Snapshot | None, after: Snapshot) -> bool:
    """Return whether `only_if_changed` suppresses an update. It never does if the recipients change."""
    versions = _pair_versions(before, after) if binding.only_if_changed else []
    paths = () if isinstance(binding.only_if_changed, bool) else binding.only_if_changed
    return bool(versions) and not any(has_changed(old, new, paths) for old, new in versions)


def with_previous_values(binding: Binding, draft: Draft, before: Snapshot | None, after: Snapshot) -> Draft:
    """Add the previous values to `draft`, the event of `after`, if the binding asks for them."""
    versions = _pair_versions(before, after) if binding.include_previous else []
    if not versions or not all(isinstance(data, dict) for pair in versions for data in pair):
        return draft
    previous: dict[str, Any] = {}
    for old, new in versions:
        previous |= find_previous_values(old, new)
    return replace(draft, data={**draft.data, PREVIOUS: previous})


def _pair_versions(before: Snapshot | None, after: Snapshot) -> list[tuple[Any, Any]]:
    """Return the old and the new data, without and with attributes. Other recipients' data is not used."""
    if before is None or before.draft is None or after.draft is None:
        return []
    if _get_audience(before.draft) != _get_audience(after.draft):
        return []
    return [(before.stored_data, after.stored_data), (before.draft.data, after.draft.data)]


def _get_audience(draft: Draft) -> tuple[str | None, ...]:
    return draft.tenant_id, draft.identity_id, draft.environment, draft.channels
