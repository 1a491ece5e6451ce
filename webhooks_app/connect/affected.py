"""Find the connected rows that a write to a related row affects, and record their changes."""

from collections.abc import Iterable
from typing import Any

from django.db.models import Model, Q

from . import changes
from .bindings import UPDATED, Binding
from .instances import lock_row
from .recording import Change, prepare_change
from .relations import RowWatch, Watch
from .saves import postpone


def lock_and_find_affected(watches: list[tuple[Binding, Watch]], instance: Model, using: str) -> list[Change]:
    """Return a change for each connected row that `instance` is related to before it is written.

    `instance` is locked first, so that no other transaction can move it. Connected rows are locked after it,
    which is also the order in a transaction that starts with `select_for_update()` on `instance`.
    """
    for model in {
        watch.model for binding, watch in watches if watch.includes_saves and binding.reacts_to(UPDATED)
    }:
        if (pk := getattr(instance, model._meta.pk.attname)) is not None:
            lock_row(model, pk, using)
    return find_affected(watches, instance, using)


def find_affected(watches: Iterable[tuple[Binding, Watch]], instance: Model, using: str) -> list[Change]:
    found: list[Change] = []
    for binding, watch in watches:
        if (pk := getattr(instance, watch.model._meta.pk.attname)) is not None:
            found += find_changes(binding, watch, watch.build_affected_filter(pk), using)
    return found


def find_changes(binding: Binding, watch: Watch, condition: Q, using: str) -> list[Change]:
    """Return a change for each connected row that matches `condition`."""
    model = binding.model
    # Without an instance, only the default manager determines which rows belong to a proxy.
    manager = model._default_manager if model._meta.proxy else model._base_manager
    pks = manager.using(using).filter(condition).order_by("pk").values_list("pk", flat=True)
    return [build_change(binding, watch, pk) for pk in dict.fromkeys(pks)]


def build_change(binding: Binding, watch: Watch, pk: Any, instance: Model | None = None) -> Change:
    tolerated_as = None if binding.related else "many-to-many change"
    if isinstance(watch, RowWatch) and watch.is_set_null:
        tolerated_as = "foreign key change"
    return Change(binding, pk, instance=instance, is_indirect=True, tolerated_as=tolerated_as)


def prepare_changes(found: Iterable[Change], using: str) -> None:
    for change in _sort_for_locking(found):
        prepare_change(change.binding, change.pk, using, change.instance)


def record_changes(found: Iterable[Change], using: str) -> None:
    for change in _sort_for_locking(found):
        changes.enqueue(change, using)
        # A signal receiver in the project can change a relation while the row is being saved.
        if not postpone(change, using):
            changes.flush(change.binding, change.pk, using)


def _sort_for_locking(found: Iterable[Change]) -> list[Change]:
    """Return one change for each binding and row. A fixed order keeps two single writes from deadlocking."""
    by_binding: dict[Binding, dict[Any, Change]] = {}
    for change in found:
        by_binding.setdefault(change.binding, {})[change.pk] = change
    return [by_pk[pk] for by_pk in by_binding.values() for pk in sorted(by_pk)]
