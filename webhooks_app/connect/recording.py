"""Write the events of connected rows, and keep them current until their transaction commits.

Django has no hook before a commit. Unless it is deferred, an event is therefore written when its row is
saved, and its data is replaced whenever a relation changes later in the same transaction. Workers see only
the final version.

An event is written only while its row is locked, so concurrent transactions write a row's events in the order
of their commits.

If the model's database has no outbox and is neither PostgreSQL nor SQLite, the event is instead written to
the app's database after the commit.
"""

import logging
from collections.abc import Hashable
from dataclasses import dataclass, replace
from typing import Any

from django.db import DatabaseError, InterfaceError, connections, transaction
from django.db.models import Model
from django.utils import timezone

from ..conf import InvalidSetting, current, require_valid
from ..core.json.numbers import loads_exact
from ..db.routers import SUPPORTED_VENDORS
from ..db.schemas import get_schema
from ..events import record_drafts
from ..pipeline.emitting.emit import Draft, replace_data, serialize
from ..pipeline.emitting.sequences import base_model
from ..runtime.ids import new_id
from .announcements import log_deleted_event
from .attributes import NO_ATTRIBUTES, Attributes, capture_attributes
from .bindings import CREATED, DELETED, UPDATED, Binding
from .deletions import take_deletion_snapshot
from .hidden_rows import report_missing_row
from .history import TransactionHistory
from .instances import load_row
from .relations import get_concrete_model
from .snapshots import (
    EXCLUDED,
    Occasion,
    Snapshot,
    is_unchanged,
    suppress_serializer_errors,
    take_snapshot,
    with_previous_values,
)

logger = logging.getLogger("webhooks_app.pipeline")

# The settings that `_write_after_commit()` reads. An error at that time would lose the event.
_SETTINGS_AFTER_COMMIT = (
    "DATABASE",
    "OUTBOX_DATABASES",
    "QUEUE",
    "REQUIRE_ATOMIC",
    "SUBJECT_SEQUENCES",
    "TRACING",
)


@dataclass(slots=True)
class Change:
    """A write that affects a connected row.

    Attributes:
        instance: The instance through which the project made the change, until its attributes are captured.
        is_indirect: Whether the change updates the row's last event in this transaction, if there is one.
        is_recheck: Whether it is unknown if anything changed, because signal receivers ran after the event.
        is_explicit: Whether the project asked for the event with `emit_model_events()`.
        is_final: Whether no signal receiver runs after the event is written.
        is_deferred: Whether the change was queued in a deferred block.
        tolerated_as: A description of the change, if an error from the serializer must not make it fail.
    """

    binding: Binding
    pk: Any
    action: str = UPDATED
    instance: Model | None = None
    is_indirect: bool = False
    is_recheck: bool = False
    is_explicit: bool = False
    is_final: bool = False
    is_deferred: bool = False
    tolerated_as: str | None = None
    attributes: Attributes = NO_ATTRIBUTES

    def capture_attributes(self) -> Attributes:
        """Return the attributes that the instance had when this method was first called."""
        if self.instance is not None:
            self.attributes = capture_attributes(self.instance)
            self.instance = None
        return self.attributes


@dataclass(slots=True)
class _Entry:
    """The state of a row as receivers know it, and the event that reports this state, if any."""

    binding: Binding
    pk: Any
    snapshot: Snapshot
    type: str | None = None
    attributes: Attributes = NO_ATTRIBUTES
    # The row before an "updated" event, if that is known.
    before: Snapshot | None = None
    # The ID of the outbox entry whose data can still be replaced, or None if there is no such entry.
    event_id: str | None = None
    # Whether a relation changed after the data was serialized. This applies only to an event that is written
    # after the commit, which then serializes the row again.
    is_stale: bool = False
    occasion: Occasion = Occasion.OTHER
    # Whether Django is deleting the row. The snapshot is then that of the event that is still to be written.
    is_deleting: bool = False
    # Whether the deletion has ended. After a soft deletion, the row is still stored.
    is_deleted: bool = False
    # Whether Django's `delete()` has removed the row.
    is_removed: bool = False

    def take_new_snapshot(self, using: str) -> Snapshot:
        row = load_row(self.binding.model, self.pk, using)
        if row is None or self.type is None:
            return EXCLUDED
        return take_snapshot(
            self.binding, row, using, [self.type], attributes=self.attributes, occasion=self.occasion
        )


@dataclass
class _Failure:
    """A tolerated change after which the row could not be serialized.

    The failure is resolved, and is not logged, if the row is serialized later in the same transaction.
    """

    change: Change
    error: Exception
    is_resolved: bool = False

    def report(self) -> None:
        if not self.is_resolved:
            logger.error(
                "No event includes the %s of %s %s, because it could not be serialized.",
                *(self.change.tolerated_as, self.change.binding.model._meta.label, self.change.pk),
                exc_info=self.error,
            )


_history: TransactionHistory[_Entry] = TransactionHistory()
_failures: TransactionHistory[_Failure] = TransactionHistory()
# The rows of one model that one `delete()` call removes.
_deletion_batches: TransactionHistory[_Entry] = TransactionHistory()


def _build_row_key(binding: Binding, pk: Any, using: str) -> Hashable:
    """Return a key that identifies a row regardless of the class through which it was loaded."""
    return base_model(binding.model), pk, get_schema(binding.model, using)


def _remember(entry: _Entry, using: str) -> None:
    _history.add(using, _build_row_key(entry.binding, entry.pk, using), entry)


def _find_last_entry(binding: Binding, pk: Any, using: str, *, any_table: bool = False) -> _Entry | None:
    """With `any_table`, include the events that a parent or child model emitted in place of `binding`."""
    table = get_concrete_model(binding.model)
    for entry in _history.newest_first(using, _build_row_key(binding, pk, using)):
        if get_concrete_model(entry.binding.model) is table:
            return entry
        if any_table and entry.type in binding.events.values():
            return entry
    return None


def prepare_change(
    binding: Binding, pk: Any, using: str, instance: Model | None, *, is_waiting: bool
) -> None:
    """Lock a row and remember its state before a write, unless that is known.

    `is_waiting` means that the row has a deferred change, which the state then already includes.
    """
    if _find_last_entry(binding, pk, using):
        return
    row = load_row(binding.model, pk, using, lock=True)
    if row is None:
        return
    attributes = capture_attributes(instance)
    # The write may be the one that repairs the row. It then counts as a change.
    with suppress_serializer_errors():
        event_types = binding.events.values()
        snapshot = take_snapshot(
            binding, row, using, event_types, attributes=attributes, occasion=Occasion.OTHER
        )
        _remember(_Entry(binding, pk, replace(snapshot, has_waiting_change=is_waiting)), using)


def has_open_event(binding: Binding, pk: Any, using: str) -> bool:
    """Return whether the row has an event in this transaction that a relation change would update."""
    last = _find_last_entry(binding, pk, using, any_table=True)
    return last is not None and last.event_id is not None


def is_being_deleted(binding: Binding, pk: Any, using: str) -> bool:
    """Return whether a `delete()` call that is in progress removes the row."""
    last = _find_last_entry(binding, pk, using, any_table=True)
    return last is not None and last.is_deleting


def record_change(change: Change, using: str, *, is_locked: bool = False) -> bool:
    """Emit or update the event for a change. Return whether a new event shows the stored row.

    A project does not expect its serializer to run for a change that it did not list in `related`, for
    example halfway through `set()`. An error from the serializer does not make such a change fail. The error
    is logged on commit, unless the row was serialized successfully later in the transaction.
    """
    try:
        return _record_change(change, using, is_locked=is_locked)
    except Exception as error:
        if change.tolerated_as is None or isinstance(error, DatabaseError | InterfaceError | InvalidSetting):
            raise
        failure = _Failure(change, error)
        _failures.add(using, change.binding.identify_row(change.pk, using), failure)
        transaction.on_commit(failure.report, using=using)
        return False


def _record_change(change: Change, using: str, *, is_locked: bool) -> bool:
    binding = change.binding
    last = _find_last_entry(binding, change.pk, using, any_table=change.is_indirect)
    if last and last.is_deleting:
        if change.action != CREATED:
            return False
        _finish_deletion(last, using)  # A `post_delete` receiver has inserted the row again.
    if change.is_indirect and last and last.type and _amend_event(last, using):
        return False
    if change.is_recheck and not _needs_recheck(binding, last):
        return False
    if not binding.reacts_to(change.action):
        return False
    if change.is_indirect and last and last.snapshot.awaits_object:
        # The row's own save could not emit its event yet, so this change completes that save.
        change = replace(change, is_indirect=False, instance=None, attributes=last.attributes)
    row = load_row(binding.model, change.pk, using, lock=change.is_indirect and not is_locked)
    if row is None:
        if _expects_row(change, last):
            report_missing_row(binding.model, change.pk, using)
        return False
    known = last.snapshot if last and binding.compares_states else None
    before = EXCLUDED if change.action == CREATED else known
    return _write_transition(change, row, before, using)


def _expects_row(change: Change, last: _Entry | None) -> bool:
    """Return whether a change loses its event if its row cannot be read."""
    if last and last.is_removed:
        return change.action == CREATED  # A signal receiver can save a row that is being deleted.
    # A related row can be inserted before the row that it refers to.
    return not change.is_recheck and (change.is_deferred or not change.is_indirect)


def _needs_recheck(binding: Binding, last: _Entry | None) -> bool:
    """Return False if the save emitted nothing for a reason that later writes cannot alter."""
    if last is None or last.is_deleted:
        return False
    return binding.compares_states if last.type is None else last.event_id is not None


def _write_transition(change: Change, row: Model, before: Snapshot | None, using: str) -> bool:
    """Write the event that takes receivers from `before`, which is None if unknown, to the stored row.

    Return whether there is now a new event with the row's data. One with a used `event_id` is discarded.
    """
    binding = change.binding
    is_new = before is not None and not before.is_included
    action = CREATED if is_new and CREATED in binding.events else change.action
    event_type = binding.events.get(action)
    occasion = Occasion.OTHER if change.is_indirect else Occasion.SAVE
    attributes = change.capture_attributes()
    event_types = [event_type] if event_type else []
    snapshot = take_snapshot(binding, row, using, event_types, attributes=attributes, occasion=occasion)
    old_draft = before.draft if before else None
    if before and before.with_deleted_object and not (snapshot.is_included or snapshot.with_deleted_object):
        old_draft = before.with_deleted_object.draft  # The row now fails the condition with the object too.
    entry = _Entry(binding, change.pk, snapshot, None, attributes, before, occasion=occasion)
    if snapshot.draft is not None:
        if not change.is_explicit and is_unchanged(binding, before, snapshot):
            return False
        entry.type = event_type
        _write_event(entry, with_previous_values(binding, snapshot.draft, before, snapshot), using)
    elif snapshot.is_included and old_draft is not None:
        return False  # No event was due, so receivers still have the earlier state.
    elif old_draft is not None and DELETED in binding.events:
        # The row no longer meets the condition, so the event has the last data that did.
        draft = replace(old_draft, type=binding.events[DELETED], event_id=None, occurred_at=timezone.now())
        _write_event(_Entry(binding, change.pk, EXCLUDED), draft, using)
        log_deleted_event(binding, change.pk, using)
    if not binding.compares_states:
        entry.snapshot = Snapshot(is_included=True)  # A long transaction must not accumulate all its data.
    if binding.compares_states or binding.watches or not change.is_final:
        _remember(entry, using)
    return entry.event_id is not None or (entry.type is not None and _writes_after_commit(using))


def start_deletion(binding: Binding, instance: Model, using: str, batch: Hashable) -> None:
    """Serialize a row that is about to be deleted, while its relations still exist.

    With multi-table inheritance, this function is called once for each of the instance's connected tables.
    """
    pk = binding.get_pk(instance)
    last = _find_last_entry(binding, pk, using)
    if last and last.is_deleting:
        return
    entry = _Entry(binding, pk, EXCLUDED, binding.events.get(DELETED), is_deleting=True)
    newest = next(_history.newest_first(using, _build_row_key(binding, pk, using)), None)
    # A child model and its parent can be connected to the same event type.
    is_duplicate = newest and newest.is_deleting and newest.type == entry.type
    if entry.type and not is_duplicate and not binding.is_suppressed:
        entry.snapshot = take_deletion_snapshot(binding, instance, using)
    _remember(entry, using)
    _deletion_batches.add(using, batch, entry)


def finish_deletions(binding: Binding, pk: Any, using: str, batch: Hashable) -> None:
    """Write the events of a batch of deleted rows, in the order in which their deletion started."""
    last = _find_last_entry(binding, pk, using)
    if last is None or not last.is_deleting:
        return
    for entry in [*reversed(list(_deletion_batches.newest_first(using, batch))), last]:
        if _find_last_entry(entry.binding, entry.pk, using) is entry:
            _finish_deletion(entry, using)


def record_deletion(binding: Binding, pk: Any, snapshot: Snapshot, using: str) -> None:
    """Write the event of a row that was deleted without Django's `delete()`."""
    if snapshot.draft is not None and "occurred_at" not in binding.getters:
        snapshot.draft.occurred_at = timezone.now()  # It follows the event of a soft deletion's save.
    _finish_deletion(_Entry(binding, pk, snapshot, binding.events.get(DELETED)), using)


def _finish_deletion(entry: _Entry, using: str) -> None:
    if entry.snapshot.draft is not None:
        _write_event(entry, entry.snapshot.draft, using)
        log_deleted_event(entry.binding, entry.pk, using)
    _remember(_Entry(entry.binding, entry.pk, EXCLUDED, is_deleted=True, is_removed=entry.is_deleting), using)


def _resolve_failures(entry: _Entry, using: str) -> None:
    for failure in _failures.newest_first(using, entry.binding.identify_row(entry.pk, using)):
        failure.is_resolved = True


def _writes_after_commit(using: str) -> bool:
    return connections[using].vendor not in SUPPORTED_VENDORS and using not in current().OUTBOX_DATABASES


def _write_event(entry: _Entry, draft: Draft, using: str) -> None:
    # This setting is read for every transaction, where an invalid value must not raise an error.
    require_valid("DEFER_MODEL_EVENTS")
    _resolve_failures(entry, using)
    if not _writes_after_commit(using):
        (ref,) = record_drafts([draft], using)
        # If `created` is false, the event ID was already in use. That earlier event must not be changed.
        entry.event_id = ref.id if ref.created else None
        return
    # The event can be written only after the commit, but it is serialized now. Invalid data then makes the
    # save fail, and later changes to the instance do not affect the event. `serialize()` returns the body in
    # two parts, and "null" stands in for the sequence number between them.
    body = b"null".join(serialize(draft.event_id or new_id("evt"), draft, current()))
    require_valid(*_SETTINGS_AFTER_COMMIT)
    frozen_draft = replace(draft, data=loads_exact(body)["data"])
    transaction.on_commit(lambda: _write_after_commit(entry, frozen_draft, using), using=using)


def _write_after_commit(entry: _Entry, draft: Draft, using: str) -> None:
    alias = current().DATABASE
    try:
        if entry.is_stale:
            draft = entry.take_new_snapshot(using).draft or draft
        with transaction.atomic(using=alias):
            record_drafts([draft], alias)
    except Exception:  # Raising would skip the remaining callbacks, and the change is already committed.
        logger.exception(
            "The %s event for %s %s is lost. The change was committed, but writing to database %r failed.",
            *(draft.type, entry.binding.model._meta.label, entry.pk, alias),
        )


def _amend_event(entry: _Entry, using: str) -> bool:
    """Make the event show the row's current state. Return False if a new event is needed instead."""
    if _writes_after_commit(using):
        entry.is_stale = not entry.binding.compares_states
        return entry.is_stale
    if entry.event_id is None:
        return False
    snapshot = entry.take_new_snapshot(using)
    if snapshot.draft is None:
        return False
    _resolve_failures(entry, using)
    draft = with_previous_values(entry.binding, snapshot.draft, entry.before, snapshot)
    if not replace_data(using, entry.event_id, draft, current()):
        return False
    if entry.binding.compares_states:
        _remember(replace(entry, snapshot=snapshot), using)
    return True
