"""Detect the deletions of connected rows and of their related rows."""

from collections.abc import Hashable
from typing import Any
from weakref import WeakKeyDictionary

from django.db import connections
from django.db.models import Model
from django.db.models.signals import post_delete

from . import changes, hooks
from .affected import find_affected, lock_and_read, prepare_changes, record_changes
from .announcements import Announcement
from .bindings import DELETED, Binding, get_bindings, get_watches
from .deletions import take_deletion_snapshot
from .history import is_abandoned
from .instances import get_database
from .internals.signals import run_last
from .internals.transactions import get_blocks, wants_savepoint
from .recording import Change, finish_deletions, is_being_deleted, record_deletion, start_deletion
from .relations import RowWatch, get_concrete_model
from .snapshots import Snapshot

# What `pre_delete` found for each `instance._state`. A package can send that signal without `post_delete`,
# so these values are not stored on the instance, which could then no longer be pickled.
_affected_by_deletion: WeakKeyDictionary[Any, tuple[Announcement, list[Change]]] = WeakKeyDictionary()
_announced_deletions: WeakKeyDictionary[Any, tuple[Announcement, Any, Snapshot]] = WeakKeyDictionary()
# For each connection, the connected rows that `post_delete` has recorded since the last `pre_delete`.
_recorded_rows: WeakKeyDictionary[Any, set[Hashable]] = WeakKeyDictionary()


def _is_sent_by_django(instance: Model, details: dict[str, Any]) -> bool:
    """Django sends a deletion signal with `origin`, in an atomic block that it opens without a savepoint."""
    blocks = get_blocks(connections[get_database(instance, details)])
    return "origin" in details and bool(blocks) and not wants_savepoint(blocks[-1])


def _get_deletion_binding(instance: Model, details: dict[str, Any]) -> Binding | None:
    """Django sends the deletion signals once for each table of an instance, and a project only once."""
    table = get_concrete_model(type(instance))
    bindings = get_bindings(type(instance))
    if _is_sent_by_django(instance, details):
        bindings = [binding for binding in bindings if get_concrete_model(binding.model) is table]
    return next(iter(bindings), None)


def on_pre_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    binding = _get_deletion_binding(instance, details)
    if binding is None:
        return
    using = get_database(instance, details)
    _announced_deletions.pop(instance._state, None)
    if _is_sent_by_django(instance, details):
        changes.flush_now(binding, binding.get_pk(instance), using)
        start_deletion(binding, instance, using, batch=(sender, id(details["origin"])))
    elif binding.is_suppressed:  # The deferred events of earlier writes still need the row.
        changes.flush_now(binding, binding.get_pk(instance), using)
    elif DELETED in binding.events:
        # The signal is not Django's. It counts only if `post_delete` follows.
        pk = binding.get_pk(instance)
        with changes.ensure_transaction(using):
            changes.flush_now(binding, pk, using)
            snapshot = take_deletion_snapshot(binding, instance, using)
        _announced_deletions[instance._state] = (Announcement(using), pk, snapshot)


def on_post_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    binding = _get_deletion_binding(instance, details)
    if binding is None:
        return
    using = get_database(instance, details)
    announced = _announced_deletions.pop(instance._state, None)
    if is_abandoned(using):
        return
    finish_deletions(binding, binding.get_pk(instance), using, batch=(sender, id(details.get("origin"))))
    if announced is None:
        return
    announcement, pk, snapshot = announced
    with changes.ensure_transaction(using):
        changes.flush_now(binding, pk, using)
        # The save of a soft deletion emits the event if the row no longer meets the condition.
        if not announcement.precedes_deleted_event(binding, pk):
            record_deletion(binding, pk, snapshot, using)


def on_related_pre_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    run_last(post_delete, sender, on_related_post_delete)
    using = get_database(instance, details)
    watches = [
        (binding, watch)
        for binding, watch in get_watches(get_concrete_model(type(instance)))
        if isinstance(watch, RowWatch) or watch.is_django_field
    ]
    with changes.ensure_transaction(using):
        affected = find_affected(watches, instance, using, lock_and_read(watches, instance, using))
        prepare_changes(affected, using)
    _affected_by_deletion[instance._state] = (Announcement(using), affected)
    _recorded_rows.pop(connections[using], None)


def on_related_post_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    if instance._state not in _affected_by_deletion:
        return
    using = get_database(instance, details)
    announcement, affected = _affected_by_deletion.pop(instance._state)
    if is_abandoned(using):
        return
    if _is_sent_by_django(instance, details):
        affected = [change for change in affected if not is_being_deleted(change.binding, change.pk, using)]
        if not hooks.has_other_receivers(post_delete, sender):
            affected = _omit_recorded(affected, sender, using)
    else:
        # The rows that a soft deletion has cascaded to are still stored.
        affected = [
            change
            for change in affected
            if not announcement.precedes_deleted_event(change.binding, change.pk)
        ]
    with changes.ensure_transaction(using):
        record_changes(affected, using)


def _omit_recorded(affected: list[Change], sender: type[Model], using: str) -> list[Change]:
    """Django deletes all rows of a model before their first `post_delete`, so one event covers them all."""
    connection = connections[using]
    recorded = _recorded_rows.setdefault(connection, set())
    call = get_blocks(connection)[-1]  # Each `delete()` call opens a block of its own.
    keys = [(call, sender, change.binding, change.pk) for change in affected]
    remaining = [change for change, key in zip(affected, keys, strict=True) if key not in recorded]
    recorded.update(keys)
    return remaining
