"""Detect the saves of connected rows and of their related rows."""

from collections.abc import Callable
from typing import Any

from django.db import connections
from django.db.models import Model

from . import changes
from .attributes import has_related_rows_in_memory
from .bindings import UPDATED, get_watches
from .instances import get_database
from .overrides import defer_until_save_returns, track_override
from .related_saves import track_related_write
from .relations import RowWatch, Watch
from .saves import can_emit, get_own_bindings, track_save


def around_overridden_save(
    model: type[Model], instance: Model, save: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    with track_override(instance):
        # `save()` may open its own transaction, after which it is too late to defer the events.
        if has_related_rows_in_memory(instance):
            using = get_database(instance, kwargs)
            if _may_emit(model, instance, using, kwargs):
                defer_until_save_returns(instance, using)
        return save(*args, **kwargs)


def around_write(
    model: type[Model], instance: Model, write: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Run a save, or the deletion of a link, in a transaction if it can emit an event."""
    if kwargs.get("raw"):
        return write(*args, **kwargs)
    using = get_database(instance, kwargs)
    bindings = get_own_bindings(model, instance)
    if not _may_emit(model, instance, using, kwargs):
        with track_save(bindings, instance, using):
            return write(*args, **kwargs)
    defer_until_save_returns(instance, using)
    watches = [(binding, watch) for binding, watch in get_watches(model) if watch.includes_saves]
    with changes.ensure_transaction(using), track_related_write(watches, instance, using, kwargs):
        for binding in bindings:
            needs_state = binding.compares_states and not binding.is_suppressed
            if needs_state and (pk := binding.get_pk(instance)) is not None:
                changes.prepare(binding, pk, using, instance)
        with track_save(bindings, instance, using):
            return write(*args, **kwargs)


def _may_emit(model: type[Model], instance: Model, using: str, options: dict[str, Any]) -> bool:
    """Return False for a write outside a transaction that emits nothing, and therefore needs none."""
    if connections[using].in_atomic_block or can_emit(
        get_own_bindings(model, instance), instance, using, options
    ):
        return True
    # There is no earlier event to update, so a relation change matters only if it emits its own.
    return any(
        watch.includes_saves and binding.reacts_to(UPDATED) and _can_be_related(watch, instance)
        for binding, watch in get_watches(model)
    )


def _can_be_related(watch: Watch, instance: Model) -> bool:
    """Return False for a new row that nothing can refer to yet, and that refers to no connected row."""
    if instance.pk is not None or not isinstance(watch, RowWatch):
        return True
    if watch.foreign_key is not None:
        return watch.build_destination_filter(instance) is not None
    return bool(instance._meta.private_fields)  # A generic foreign key.
