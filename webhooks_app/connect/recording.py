"""Write the events of connected rows, and keep them current until their transaction commits.

Django has no hook before a commit. An event is therefore written when its row is saved, and its data is
replaced whenever a relation changes later in the same transaction. Workers see only the final version.

If the model's database has no outbox and is neither PostgreSQL nor SQLite, the event is instead written to
the app's database after the commit.
"""

import functools
import logging
from collections.abc import Hashable
from dataclasses import dataclass, field, replace
from typing import Any, Final

from django.db import DatabaseError, InterfaceError, connections, transaction
from django.db.models import Model
from django.utils.functional import cached_property

from ..conf import current
from ..core.json_numbers import loads_exact
from ..db.routers import SUPPORTED_VENDORS
from ..events import prepare, record_drafts
from ..ids import new_id
from ..pipeline.emit import Draft, replace_data, serialize
from ..pipeline.sequences import base_model
from .bindings import DELETED, UPDATED, Binding, get_bindings
from .history import TransactionHistory
from .relations import get_concrete_model

logger = logging.getLogger("webhooks_app.pipeline")

_PREFETCH_CACHE: Final = "_prefetched_objects_cache"
# The arguments of `emit()` that are omitted when only a relation has changed. Projects derive them from
# columns such as a version number or a modification time, and a relation change does not update those
# columns.
_SAVE_ARGUMENTS: Final = ("event_id", "occurred_at")


@dataclass
class _RowEvent:
    """An event about a row that changed in the current transaction."""

    binding: Binding
    type: str
    pk: Any
    # Attributes that the project set on the instance, which the serializer can depend on.
    attributes: dict[str, Any] = field(default_factory=dict)
    # The ID of the outbox entry whose data can still be replaced, or None if there is no such entry.
    event_id: str | None = None
    # Whether a relation changed after the data was serialized. This applies only to an event that is written
    # after the commit, which then serializes the row again.
    is_stale: bool = False
    omitted_arguments: tuple[str, ...] = ()

    def load(self, using: str) -> Model | None:
        """Read the row from the database. Return None if it no longer exists."""
        instance = self.binding.model._base_manager.using(using).filter(pk=self.pk).first()
        if instance is not None:
            vars(instance).update(self.attributes)
        return instance

    def build_draft(self, instance: Model, using: str) -> Draft:
        return prepare(
            self.binding.build_emit_arguments(self.type, instance, omit=self.omitted_arguments), using
        )


@dataclass(frozen=True)
class _Deletion:
    """A row that is deleted from `table`, and the type of the event about it, if any."""

    table: type[Model]
    type: str | None


@dataclass
class _Failure:
    """A many-to-many change after which the row could not be serialized.

    The failure is resolved, and is not logged, if the row is serialized later in the same transaction.
    """

    binding: Binding
    pk: Any
    error: Exception
    is_resolved: bool = False

    def report(self) -> None:
        if not self.is_resolved:
            logger.error(
                "No event includes the many-to-many change of %s %s, because it could not be serialized.",
                *(self.binding.model._meta.label, self.pk),
                exc_info=self.error,
            )


_history: TransactionHistory[_RowEvent | _Deletion] = TransactionHistory()
_failures: TransactionHistory[_Failure] = TransactionHistory()


def _build_row_key(model: type[Model], pk: Any) -> Hashable:
    """Return a key that identifies a row regardless of the class through which it was loaded."""
    return base_model(model), model._meta.pk.to_python(pk)


def record_save(instance: Model, action: str, using: str, *, is_partial: bool) -> None:
    """Emit the events of a saved instance. `is_partial` means that only some fields were written."""
    binding_by_event_type: dict[str, Binding] = {}
    for binding in get_bindings(type(instance)):
        if action in binding.events:
            binding_by_event_type.setdefault(binding.events[action], binding)
    for event_type, binding in binding_by_event_type.items():
        event = _RowEvent(binding, event_type, binding.get_pk(instance), _get_custom_attributes(instance))
        needs_reload = (
            is_partial
            or binding.related
            or type(instance) is not binding.model
            or _may_have_stale_values(instance)
        )
        loaded = event.load(using) if needs_reload else None
        _write_event(event, instance if loaded is None else loaded, using)
        if binding.watches:
            _history.add(using, _build_row_key(binding.model, event.pk), event)


def record_deletion(instance: Model, using: str) -> None:
    """Emit the event of an instance that is about to be deleted.

    With multi-table inheritance, this function is called once for each of the instance's tables.
    """
    table = get_concrete_model(type(instance))
    binding = next(
        (each for each in get_bindings(type(instance)) if get_concrete_model(each.model) is table), None
    )
    event_type = binding.events.get(DELETED) if binding else None
    key = _build_row_key(table, instance.pk)
    previous = next(_history.newest_first(using, key), None)
    if isinstance(previous, _Deletion) and previous.table is not table and previous.type == event_type:
        event_type = None  # A child model and its parent are connected to the same event type.
    _history.add(using, key, _Deletion(table, event_type))
    if binding is None or event_type is None:
        return
    event = _RowEvent(binding, event_type, instance.pk, _get_custom_attributes(instance))
    loaded = None if type(instance) is binding.model else event.load(using)
    _write_event(event, instance if loaded is None else loaded, using)


def record_related_change(binding: Binding, pk: Any, using: str, instance: Model | None = None) -> None:
    """Update the row's last event in this transaction, or emit an "updated" event if there is none.

    Many-to-many fields are watched even if the project did not pass `related` to `connect_model()`. Such a
    project does not expect its serializer to run between saves, for example halfway through `set()`. In that
    case, an error from the serializer does not make the many-to-many change fail. The error is logged on
    commit, unless the row was serialized successfully later in the transaction.
    """
    try:
        _amend_or_write(binding, pk, using, instance)
    except Exception as error:
        if binding.related or isinstance(error, DatabaseError | InterfaceError):
            raise
        failure = _Failure(binding, pk, error)
        _failures.add(using, (binding, pk), failure)
        transaction.on_commit(failure.report, using=using)


def _resolve_failures(event: _RowEvent, using: str) -> None:
    for failure in _failures.newest_first(using, (event.binding, event.pk)):
        failure.is_resolved = True


def _amend_or_write(binding: Binding, pk: Any, using: str, instance: Model | None) -> None:
    key = _build_row_key(binding.model, pk)
    last_entry = next(
        (each for each in _history.newest_first(using, key) if _belongs_to_binding(each, binding)), None
    )
    # No new event is written if the row was deleted, if its last event could be updated, or if the binding
    # has no "updated" event.
    if (
        isinstance(last_entry, _Deletion)
        or (last_entry and _amend_event(last_entry, using))
        or UPDATED not in binding.events
    ):
        return
    attributes = {} if instance is None else _get_custom_attributes(instance)
    event = _RowEvent(binding, binding.events[UPDATED], pk, attributes, omitted_arguments=_SAVE_ARGUMENTS)
    if (loaded := event.load(using)) is not None:
        _write_event(event, loaded, using)
        _history.add(using, key, event)


def _belongs_to_binding(entry: _RowEvent | _Deletion, binding: Binding) -> bool:
    if isinstance(entry, _Deletion):
        return entry.table is get_concrete_model(binding.model)
    return (
        get_concrete_model(entry.binding.model) is get_concrete_model(binding.model)
        or entry.type in binding.events.values()
    )


def _writes_after_commit(using: str) -> bool:
    return connections[using].vendor not in SUPPORTED_VENDORS and using not in current().OUTBOX_DATABASES


def _write_event(event: _RowEvent, instance: Model, using: str) -> None:
    draft = event.build_draft(instance, using)
    _resolve_failures(event, using)
    if not _writes_after_commit(using):
        (ref,) = record_drafts([draft], using)
        # If `created` is false, the event ID was already in use. That earlier event must not be changed.
        event.event_id = ref.id if ref.created else None
        return
    # The event can be written only after the commit, but it is serialized now. Invalid data then makes the
    # save fail, and later changes to the instance do not affect the event. `serialize()` returns the body in
    # two parts, and "null" stands in for the sequence number between them.
    body = b"null".join(serialize(draft.event_id or new_id("evt"), draft, current()))
    frozen_draft = replace(draft, data=loads_exact(body)["data"])
    transaction.on_commit(lambda: _write_after_commit(event, frozen_draft, using), using=using)


def _write_after_commit(event: _RowEvent, draft: Draft, using: str) -> None:
    alias = current().DATABASE
    try:
        if event.is_stale and (loaded := event.load(using)) is not None:
            draft = event.build_draft(loaded, using)
        with transaction.atomic(using=alias):
            record_drafts([draft], alias)
    except Exception:  # Raising would skip the remaining callbacks, and the change is already committed.
        logger.exception(
            "The %s event for %s %s is lost. The change was committed, but writing to database %r failed.",
            *(event.type, event.binding.model._meta.label, event.pk, alias),
        )


def _amend_event(event: _RowEvent, using: str) -> bool:
    """Make the event show the row's current state. Return False if a new event is needed instead."""
    if _writes_after_commit(using):
        event.is_stale = True
        return True
    if event.event_id is None or (loaded := event.load(using)) is None:
        return False
    draft = event.build_draft(loaded, using)
    _resolve_failures(event, using)
    return replace_data(using, event.event_id, draft, current())


def _may_have_stale_values(instance: Model) -> bool:
    """Return whether the instance holds prefetched rows, cached properties or database-computed values."""
    if any(each.generated for each in instance._meta.concrete_fields):
        return True
    return any(
        name == _PREFETCH_CACHE
        or hasattr(type(value), "resolve_expression")
        or isinstance(_get_class_attribute(instance, name), cached_property | functools.cached_property)
        for name, value in vars(instance).items()
    )


def _get_custom_attributes(instance: Model) -> dict[str, Any]:
    """Return the instance attributes that are neither fields nor caches."""
    return {
        name: value
        for name, value in vars(instance).items()
        if name not in ("_state", _PREFETCH_CACHE)
        and not hasattr(_get_class_attribute(instance, name), "__get__")
    }


def _get_class_attribute(instance: Model, name: str) -> object:
    """Look up `name` on the instance's class without invoking descriptors."""
    return next((vars(cls)[name] for cls in type(instance).__mro__ if name in vars(cls)), None)
