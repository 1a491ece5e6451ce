"""Follow a save of a connected row from its first signal receiver to its last."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any

from django.db import router, transaction
from django.db.models import Model, QuerySet
from django.db.models.signals import post_save

from ..db.schemas import get_schema
from . import changes
from .bindings import CREATED, UPDATED, Binding, get_bindings, select_bindings
from .history import defers_every_transaction, finally_unless_rolled_back, is_abandoned, is_in_transaction
from .instances import lock_row
from .internals.models import parse_table_write
from .internals.signals import list_receivers
from .recording import Change, record_change
from .relations import can_outlive_related_rows, get_concrete_model
from .snapshots import read_stored_rows, suppress_serializer_errors

logger = logging.getLogger("webhooks_app.pipeline")


@dataclass(slots=True)
class _Save:
    """A save of a connected row that is in progress.

    Attributes:
        actions: Whether the row was created or updated, for each table that has been written.
        queued: The changes that the save has queued.
        unqueued: The changes that the save records without the queue.
        postponed: The row's relation changes during the save. They are recorded with the save, or after it.
        awaits_signal: Whether the row has been written, and Django's `post_save` signal has yet to arrive.
        is_recorded: Whether the events have been written, and no signal receiver runs after that.
    """

    instance: Model
    using: str
    schema: str | None
    actions: dict[type[Model], str] = field(default_factory=dict)
    queued: list[Change] = field(default_factory=list)
    unqueued: list[Change] = field(default_factory=list)
    postponed: list[Change] = field(default_factory=list)
    awaits_signal: bool = False
    is_recorded: bool = False

    def is_saving(self, change: Change, using: str) -> bool:
        binding = change.binding
        is_same_table = using == self.using and isinstance(self.instance, get_concrete_model(binding.model))
        is_same_schema = get_schema(binding.model, using) == self.schema
        return is_same_table and is_same_schema and binding.get_pk(self.instance) == change.pk


_saves_in_progress: ContextVar[tuple[_Save, ...]] = ContextVar("webhooks_saves", default=())


def get_own_bindings(model: type[Model], instance: Model) -> list[Binding]:
    """Return the bindings of an instance if the wrappers of `model` are the ones that handle them.

    An instance runs through the wrappers of each connected class that it inherits from.
    """
    bindings = [
        binding
        for binding in get_bindings(type(instance))
        if binding.reacts_to(CREATED) or binding.reacts_to(UPDATED)
    ]
    return bindings if bindings and bindings[0].model is model else []


def _select_emitting(writes: list[tuple[Binding, str]]) -> list[tuple[Binding, str]]:
    """Omit the suppressed bindings last, so that a parent model does not emit in place of its child."""
    return [(binding, action) for binding, action in select_bindings(writes) if not binding.is_suppressed]


def can_emit(bindings: list[Binding], instance: Model, using: str, options: dict[str, Any]) -> bool:
    """Predict whether a save inserts or updates each row, and return whether a binding reacts to that."""
    for binding in bindings:
        if binding.is_suppressed:
            continue
        if binding.reacts_to(CREATED) and binding.reacts_to(UPDATED):
            return True
        pk = binding.get_pk(instance)
        if pk is None or options.get("force_insert"):
            exists = False
        else:
            exists = not instance._state.adding or QuerySet(binding.model, using=using).filter(pk=pk).exists()
        if binding.reacts_to(UPDATED if exists else CREATED):
            return True
    return False


@contextmanager
def track_save(bindings: list[Binding], instance: Model, using: str) -> Iterator[None]:
    """Mark a save as in progress, and record whatever is still queued for its row when it ends."""
    if not bindings:
        yield
        return
    save = _Save(instance, using, get_schema(bindings[0].model, using))
    token = _saves_in_progress.set((*_saves_in_progress.get(), save))
    with finally_unless_rolled_back(using, lambda: _finish_save(save)):
        try:
            yield
        finally:
            _saves_in_progress.reset(token)


def around_table_write(
    model: type[Model], instance: Model, write: Callable[..., bool], *args: Any, **kwargs: Any
) -> bool:
    """Queue a save as soon as its last table is written. A `post_save` receiver could not be the first."""
    is_raw, table, using = parse_table_write(args, kwargs)
    if is_raw and defers_every_transaction():
        _flush_before_raw_save(model, instance, using)
    was_updated = write(*args, **kwargs)
    save = _find_save(instance)
    if save is None or is_raw or not (bindings := get_own_bindings(model, instance)):
        return was_updated
    if on_post_save not in list_receivers(post_save, type(instance)):
        return was_updated  # The project has muted the signal, as test factories do.
    save.actions[table] = UPDATED if was_updated else CREATED
    if table is not get_concrete_model(type(instance)):
        return was_updated
    save.awaits_signal = True
    writes = [(binding, save.actions[get_concrete_model(binding.model)]) for binding in bindings]
    is_undisturbed = _is_undisturbed(save)
    for binding, action in _select_emitting(writes):
        change = Change(binding, binding.get_pk(instance), action, instance, is_final=is_undisturbed)
        if not is_in_transaction(save.using):
            # The prediction was wrong, for example because another process had deleted the row.
            with transaction.atomic(using=save.using):
                record_change(change, save.using)
        elif is_undisturbed:
            save.unqueued.append(change)
        else:
            save.queued.append(change)
            changes.enqueue(change, save.using)
    return was_updated


def _flush_before_raw_save(model: type[Model], instance: Model, using: str) -> None:
    """Record the waiting changes, so that the condition can be compared with the row's earlier state."""
    for binding in get_own_bindings(model, instance):
        if binding.compares_states:
            changes.flush_now(binding, binding.get_pk(instance), using)


def _is_undisturbed(save: _Save) -> bool:
    """Return whether no other code can write the row before the save ends, and nothing is queued for it.

    Such a save bypasses the queue, which holds on to each instance until the transaction ends.
    """
    return (
        list_receivers(post_save, type(save.instance)) == [on_post_save]
        and len(_saves_in_progress.get()) == 1
        and not save.postponed
        and not changes.is_deferring(save.using)
    )


def _find_save(instance: Model) -> _Save | None:
    return next((save for save in reversed(_saves_in_progress.get()) if save.instance is instance), None)


def on_post_save(instance: Model, using: str | None = None, **details: Any) -> None:
    """Record a save, with the attributes that the instance has now."""
    save = _find_save(instance)
    if save is None or not save.actions:
        if not details.get("raw"):
            _record_announced_save(instance, CREATED if details.get("created") else UPDATED, using)
        return
    if not save.awaits_signal:
        return  # A receiver has forwarded the signal, for example from a proxy to its concrete model.
    save.awaits_signal = False
    if save.queued and is_abandoned(save.using):
        return
    for change in save.unqueued:
        record_change(change, save.using)
    is_recorded = list_receivers(post_save, type(instance))[-1:] == [on_post_save]
    for change in save.queued:
        _load_tenant_if_deferred(change.binding, instance, save.using)
        change.capture_attributes()
        is_recorded &= changes.flush(change.binding, change.pk, save.using)
    save.is_recorded = is_recorded


def _load_tenant_if_deferred(binding: Binding, instance: Model, using: str) -> None:
    """Load the objects that lead to a row's tenant, if they can be deleted before the row is serialized."""
    if changes.is_deferring(using) and binding.has_tenant and can_outlive_related_rows(binding.model):
        with suppress_serializer_errors(), read_stored_rows(using):  # A later write can complete the row.
            binding.getters["tenant"](instance)


def _record_announced_save(instance: Model, action: str, using: str | None) -> None:
    """Record a write for which the project sent `post_save` itself, for example after `bulk_create()`."""
    for binding, _ in _select_emitting([(binding, action) for binding in get_bindings(type(instance))]):
        change = Change(binding, binding.get_pk(instance), action, instance)
        if change.pk is None:
            logger.warning(
                "A post_save signal emits nothing, because its %s has no primary key.",
                binding.model._meta.label,
            )
            continue
        using = using or router.db_for_write(type(instance), instance=instance)
        _load_tenant_if_deferred(binding, instance, using)
        change.capture_attributes()
        with changes.ensure_transaction(using):
            lock_row(binding.model, change.pk, using)
            changes.enqueue(change, using)
            changes.flush(binding, change.pk, using)


def _finish_save(save: _Save) -> None:
    if not save.is_recorded:
        # A receiver that ran after the event was written may have called `update()` or cleared a cache.
        for change in save.queued:
            if changes.is_deferring(save.using) and not _is_written_early(change, save.using):
                continue
            recheck = replace(
                change,
                action=UPDATED,
                is_indirect=True,
                is_recheck=True,
                tolerated_as="changes by signal receivers",
            )
            changes.enqueue(recheck, save.using)
    for change in (*save.queued, *save.postponed):
        changes.flush(change.binding, change.pk, save.using)


def _is_written_early(change: Change, using: str) -> bool:
    """Return whether a receiver's `emit()` can have written the event of a deferred save."""
    return defers_every_transaction() and not changes.is_waiting(change.binding, change.pk, using)


def postpone(change: Change, using: str) -> bool:
    """If the row of a queued change is being saved, leave the change to that save and return True."""
    for save in _saves_in_progress.get():
        if save.is_saving(change, using):
            save.postponed.append(change)
            return True
    return False
