"""Detect the deletions of connected rows and of their related rows."""

from typing import Any
from weakref import WeakKeyDictionary

from django.db import connections
from django.db.models import Model
from django.db.models.signals import post_delete

from . import changes, collectors, hooks
from .affected import find_affected_by_deletion, prepare_changes, record_changes
from .announcements import Announcement
from .bindings import DELETED, Binding, get_bindings, get_watches
from .deletions import finish_deletions, record_deletion, start_deletion, take_deletion_snapshot
from .history import is_abandoned
from .instances import get_database
from .internals.signals import run_last
from .internals.transactions import get_blocks, wants_savepoint
from .recording import Change
from .relations import RowWatch, Watch, get_concrete_model
from .snapshots import Snapshot
from .transactions import ensure_transaction

# What `pre_delete` found for each `instance._state`. A package can send that signal without `post_delete`,
# so these values are not stored on the instance, which could then no longer be pickled.
_affected_by_deletion: WeakKeyDictionary[Any, tuple[Announcement, list[Change]]] = WeakKeyDictionary()
_announced_deletions: WeakKeyDictionary[Any, tuple[Announcement, Any, Snapshot]] = WeakKeyDictionary()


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
        hooks.precede_others(post_delete, sender, before_post_delete)
        start_deletion(binding, instance, using, batch=(sender, id(details["origin"])))
    elif binding.is_suppressed:  # The events of earlier writes still need the row.
        changes.flush_row(binding, binding.get_pk(instance), using)
    elif DELETED in binding.events:
        # The signal is not Django's. It counts only if `post_delete` follows.
        pk = binding.get_pk(instance)
        with ensure_transaction(using):
            changes.flush_row(binding, pk, using)
            snapshot = take_deletion_snapshot(binding, instance, using)
        _announced_deletions[instance._state] = (Announcement(using), pk, snapshot)


def on_related_pre_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    batch = collectors.take_batch(sender, instance)
    watches = (
        [pair for pair in get_watches(get_concrete_model(type(instance))) if _counts(*pair)] if batch else []
    )
    if not watches:
        return
    hooks.precede_others(post_delete, sender, before_post_delete)
    run_last(post_delete, sender, after_post_delete)
    using = get_database(instance, details)
    affected = []
    with ensure_transaction(using):
        for (binding, watch), found in find_affected_by_deletion(watches, batch, using).items():
            deleted_keys = collectors.list_deleted_keys(binding) if found else set()
            remaining = [change for change in found if change.pk not in deleted_keys]
            prepare_changes(remaining, using, may_move=_can_clear_tenant(binding, watch))
            affected += remaining
    # Django deletes the whole batch, and then sends the first `post_delete` for its last instance.
    _affected_by_deletion[batch[-1]._state] = (Announcement(using), affected)


def _counts(binding: Binding, watch: Watch) -> bool:
    """Return whether deleting a related row changes the data of the connected rows."""
    if not isinstance(watch, RowWatch):
        return watch.is_django_field
    if watch.is_for_tenant:
        # The connected row outlives an object such as a membership, and one whose key is cleared.
        return watch.foreign_key is not None or watch.updated_key is not None
    key = watch.updated_key
    if key is None:
        return True
    parent_path = watch.path.rpartition("__")[0]
    read = binding.list_read_attributes(parent_path) if parent_path else binding.read_attributes
    return read is None or not read.isdisjoint([key.name, key.attname])


def _can_clear_tenant(binding: Binding, watch: Watch) -> bool:
    key = binding.tenant_field
    return watch.leads_to_tenant or (key is not None and watch.prefix.startswith(f"{key.name}__"))


def before_post_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    """The first receiver. It queues Django's deletions, so that they precede the other receivers' events."""
    if not _is_sent_by_django(instance, details):
        return
    using = get_database(instance, details)
    if binding := _get_deletion_binding(instance, details):
        finish_deletions(binding, binding.get_pk(instance), using, batch=(sender, id(details["origin"])))
    if found := _affected_by_deletion.pop(instance._state, None):
        record_changes(found[1], using)


def after_post_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    """Record a deletion whose signals the project has sent. It can be outside a transaction."""
    announced = _announced_deletions.pop(instance._state, None)
    found = _affected_by_deletion.pop(instance._state, None)
    if announced is None and found is None:
        return
    using = get_database(instance, details)
    if is_abandoned(using):
        return
    with ensure_transaction(using):
        if announced and (binding := _get_deletion_binding(instance, details)):
            announcement, pk, snapshot = announced
            changes.flush_row(binding, pk, using)
            # The save of a soft deletion emits the event if the row no longer meets the condition.
            if not announcement.precedes_deleted_event(binding, pk):
                record_deletion(binding, pk, snapshot, using)
        if found:
            announcement, affected = found
            # The rows that a soft deletion has cascaded to are still stored.
            record_changes(
                (
                    change
                    for change in affected
                    if not announcement.precedes_deleted_event(change.binding, change.pk)
                ),
                using,
            )
