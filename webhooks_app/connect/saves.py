"""Follow a save of a connected row from its first signal receiver to its last."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from django.db import connections, transaction
from django.db.models import Model, QuerySet
from django.db.models.signals import post_save

from . import changes, hooks
from .bindings import CREATED, UPDATED, Binding, get_bindings, select_bindings
from .history import is_in_transaction
from .instances import shows_stored_row
from .recording import Change, record_change
from .relations import get_concrete_model


@dataclass(frozen=True, slots=True)
class _Save:
    """A save of a connected row that is in progress.

    Attributes:
        actions: Whether the row was created or updated, for each table that has been written.
        queued: The changes that the save has queued.
        unqueued: The changes that the save records without the queue.
        postponed: The row's relation changes during the save. They are recorded with the save, or after it.
    """

    instance: Model
    using: str
    actions: dict[type[Model], str] = field(default_factory=dict)
    queued: list[Change] = field(default_factory=list)
    unqueued: list[Change] = field(default_factory=list)
    postponed: list[Change] = field(default_factory=list)

    def is_saving(self, change: Change, using: str) -> bool:
        binding = change.binding
        is_same_table = using == self.using and isinstance(self.instance, get_concrete_model(binding.model))
        return is_same_table and binding.get_pk(self.instance) == change.pk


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


def can_emit(bindings: list[Binding], instance: Model, using: str, options: dict[str, Any]) -> bool:
    """Predict whether a save inserts or updates each row, and return whether a binding reacts to that."""
    for binding in bindings:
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
def finally_unless_rolled_back(using: str, record: Callable[[], None]) -> Iterator[None]:
    """Call `record` after a write, even if a signal receiver raised, because the project can still commit."""
    try:
        yield
    except Exception:
        if connections[using].in_atomic_block and not transaction.get_rollback(using):
            with suppress(Exception):  # The project must see the first error.
                record()
        raise
    record()


@contextmanager
def track_save(bindings: list[Binding], instance: Model, using: str) -> Iterator[None]:
    """Mark a save as in progress, and record whatever is still queued for its row when it ends."""
    if not bindings:
        yield
        return
    save = _Save(instance, using)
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
    was_updated = write(*args, **kwargs)
    save = _find_save(instance)
    is_raw = args[0] if args else kwargs.get("raw")
    if save is None or is_raw or not (bindings := get_own_bindings(model, instance)):
        return was_updated
    if on_post_save not in hooks.list_receivers(post_save, type(instance)):
        return was_updated  # The project has muted the signal, as test factories do.
    table = kwargs.get("cls") or args[1]
    save.actions[table] = UPDATED if was_updated else CREATED
    if table is not get_concrete_model(type(instance)):
        return was_updated
    writes = [(binding, save.actions[get_concrete_model(binding.model)]) for binding in bindings]
    is_undisturbed = _is_undisturbed(save)
    for binding, action in select_bindings(writes):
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


def _is_undisturbed(save: _Save) -> bool:
    """Return whether no other code can write the row before the save ends, and nothing is queued for it.

    Such a save bypasses the queue, which holds on to each instance until the transaction ends.
    """
    return (
        hooks.list_receivers(post_save, type(save.instance)) == [on_post_save]
        and len(_saves_in_progress.get()) == 1
        and not save.postponed
        and not changes.is_deferring(save.using)
    )


def _find_save(instance: Model) -> _Save | None:
    return next((save for save in reversed(_saves_in_progress.get()) if save.instance is instance), None)


def on_post_save(sender: type[Model], instance: Model, using: str, **details: Any) -> None:
    """Record a save. The instance is used as it is only if no other receiver can have changed anything."""
    save = _find_save(instance)
    if save is None:
        return
    for change in save.queued:
        changes.flush(change.binding, change.pk, using)
    for change in save.unqueued:
        is_current = (
            sender is change.binding.model
            and not change.binding.related
            and details.get("update_fields") is None
            and shows_stored_row(instance, using)
        )
        record_change(change, using, instance if is_current else None)


def _finish_save(save: _Save) -> None:
    if save.queued and hooks.list_receivers(post_save, type(save.instance))[-1:] != [on_post_save]:
        # The receivers that ran after the event was written may have called `update()`.
        for change in save.queued:
            recheck = Change(
                change.binding,
                change.pk,
                instance=save.instance,
                is_indirect=True,
                is_recheck=True,
                tolerated_as="changes by signal receivers",
            )
            changes.enqueue(recheck, save.using)
    for change in (*save.queued, *save.postponed):
        changes.flush(change.binding, change.pk, save.using)


def postpone(change: Change, using: str) -> bool:
    """If the row of a queued change is being saved, leave the change to that save and return True."""
    for save in _saves_in_progress.get():
        if save.is_saving(change, using):
            save.postponed.append(change)
            return True
    return False
