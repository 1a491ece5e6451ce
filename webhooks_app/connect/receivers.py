"""Detect changes to connected rows and their relations, with Django's model signals.

The package docstring defines connected rows, bindings, watches and links.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from django.db import connections, transaction
from django.db.models import Model, Q
from django.db.models.signals import m2m_changed, post_delete, post_save, pre_delete

from . import hooks
from .bindings import CREATED, UPDATED, Binding, get_bindings, get_watches, registry
from .recording import record_deletion, record_related_change, record_save
from .relations import LinkWatch, RowWatch, Watch, get_concrete_model

# Attributes that are stored on `instance._state` to pass information from one signal to the next.
_IS_FIXTURE = "webhooks_is_fixture"
_AFFECTED_BY_DELETE = "webhooks_affected_by_delete"
_AFFECTED_BY_UNLINK = "webhooks_affected_by_unlink"


class _Row(NamedTuple):
    """A connected row whose relations change.

    `instance` is the model instance through which the project made the change, if that is known.
    """

    model: type[Model]
    pk: Any
    instance: Model | None = None


@dataclass(frozen=True)
class _Save:
    """A save in progress.

    `postponed` lists the relation changes of the row that is being saved. They are recorded after the save
    has emitted its own event.
    """

    instance: Model
    using: str
    postponed: list[_Row] = field(default_factory=list)

    def is_saving(self, row: _Row, using: str) -> bool:
        is_same_table = using == self.using and isinstance(self.instance, get_concrete_model(row.model))
        return is_same_table and registry[row.model].get_pk(self.instance) == row.pk


_saves_in_progress: ContextVar[tuple[_Save, ...]] = ContextVar("webhooks_saves", default=())


def watch_model(binding: Binding) -> None:
    """Start detecting saves and deletions of the connected model."""
    hooks.listen(get_concrete_model(binding.model), pre_delete, _on_pre_delete)
    if binding.has_save_events:
        hooks.wrap(binding.model, "save_base", _track_write)
        hooks.listen(binding.model, post_save, _on_post_save)


def watch_relations(binding: Binding, watches: Iterable[Watch]) -> None:
    """Start detecting changes to relations of the connected model."""
    for watch in watches:
        if watch in binding.watches:
            continue
        binding.watches.append(watch)
        if isinstance(watch, LinkWatch):
            m2m_changed.connect(_on_m2m_changed, sender=watch.model)
            hooks.listen(watch.field.model, post_save, _mark_fixture)
        if watch.includes_saves:
            hooks.wrap(watch.model, "save_base", _track_write)
        if watch.model._meta.auto_created:
            # Admin inlines delete these links directly, and Django sends no signals for them.
            hooks.wrap(watch.model, "delete", _track_write)
        else:
            hooks.listen(watch.model, pre_delete, _on_related_pre_delete)
            hooks.listen(watch.model, post_delete, _on_related_post_delete)


@contextmanager
def _track_write(model: type[Model], instance: Model, using: str) -> Iterator[None]:
    """Run a save or a deletion of `instance` in a transaction, and update the events of related rows.

    The connected rows that are related to `instance` are looked up before and after the write, because the
    write can move `instance` from one connected row to another.
    """
    watches = [(binding, watch) for binding, watch in get_watches(model) if watch.includes_saves]
    is_connected = model in registry and bool(get_bindings(type(instance)))
    needs_transaction = (watches or is_connected) and not connections[using].in_atomic_block
    with transaction.atomic(using=using) if needs_transaction else nullcontext():
        rows_before = _lock_affected_rows(watches, instance, using)
        save = _Save(instance, using)
        token = _saves_in_progress.set((*_saves_in_progress.get(), save))
        try:
            yield
        finally:
            _saves_in_progress.reset(token)
        _record_changes(
            [*rows_before, *_lock_affected_rows(watches, instance, using), *save.postponed], using
        )


def _on_post_save(instance: Model, using: str, *, created: bool, raw: bool = False, **details: Any) -> None:
    if not raw:
        is_partial = details.get("update_fields") is not None
        record_save(instance, CREATED if created else UPDATED, using, is_partial=is_partial)


def _on_pre_delete(instance: Model, using: str, **_: Any) -> None:
    record_deletion(instance, using)


def _mark_fixture(instance: Model, *, raw: bool = False, **_: Any) -> None:
    """Record whether the instance was saved by `loaddata`, which must not emit events.

    `loaddata` sets many-to-many fields after the save, and the `m2m_changed` signal has no `raw` argument.
    """
    vars(instance._state)[_IS_FIXTURE] = raw


def _on_related_pre_delete(instance: Model, using: str, **_: Any) -> None:
    watches = [
        (binding, watch)
        for binding, watch in get_watches(get_concrete_model(type(instance)))
        if isinstance(watch, RowWatch) or watch.is_django_field
    ]
    vars(instance._state)[_AFFECTED_BY_DELETE] = _lock_affected_rows(watches, instance, using)


def _on_related_post_delete(instance: Model, using: str, **_: Any) -> None:
    _record_changes(vars(instance._state).pop(_AFFECTED_BY_DELETE, ()), using)


def _on_m2m_changed(sender: type[Model], instance: Model, action: str, using: str, **details: Any) -> None:
    state, other_pks = vars(instance._state), details["pk_set"]
    # `pk_set` is None for clear(). It is empty if the call changes no links.
    if action == "pre_add" or state.get(_IS_FIXTURE) or (other_pks is not None and not other_pks):
        return
    # Django's managers send this signal inside a transaction, but third-party managers may not.
    with nullcontext() if connections[using].in_atomic_block else transaction.atomic(using=using):
        state_key = f"{_AFFECTED_BY_UNLINK}:{sender._meta.label}"
        if action in ("post_remove", "post_clear"):
            _record_changes(state.pop(state_key, ()), using)
            return
        is_add = action == "post_add"
        rows = _lock_linked_rows(
            sender, instance, other_pks, using, reverse=details["reverse"], is_add=is_add
        )
        if is_add:
            _record_changes(rows, using)
        else:
            # The links are about to be removed. Keep the affected rows for the "post_" signal.
            state[state_key] = rows


def _lock_linked_rows(
    through: type[Model], instance: Model, other_pks: Any, using: str, *, reverse: bool, is_add: bool
) -> list[_Row]:
    """Lock and return the connected rows that the links between `instance` and `other_pks` affect.

    `other_pks` holds the primary keys at the other end of the links. None selects all links of `instance`.
    """
    rows: list[_Row] = []
    for binding, watch in get_watches(through):
        if not isinstance(watch, LinkWatch):
            continue
        # Whether `instance` is at the source end of the relation, as `LinkWatch` defines it.
        is_source = reverse == watch.reverse
        # Several models can share a third-party through model, so the instance may belong to another field.
        if is_source and (watch.is_django_field or isinstance(instance, watch.field.model)):
            rows += _lock_source_rows(binding, watch, instance, using)
        if watch.is_django_field and (not is_source or watch.field.remote_field.symmetrical):
            if is_source and is_add and through._meta.auto_created:
                _add_mirror_links(watch, instance, other_pks, using)
            rows += _lock_rows(binding, watch.build_linked_filter(instance, other_pks), using)
    return rows


def _lock_source_rows(binding: Binding, watch: LinkWatch, instance: Model, using: str) -> list[_Row]:
    if watch.prefix:
        return _lock_rows(binding, Q(**{f"{watch.prefix}pk": instance.pk}), using)
    if binding not in get_bindings(instance._meta.model):
        return []
    return _lock_rows(binding, Q(pk=binding.get_pk(instance)), using, instance)


def _add_mirror_links(watch: LinkWatch, instance: Model, other_pks: Collection[Any], using: str) -> None:
    """Insert the reverse links of a symmetrical relation, which Django adds only after its last signal."""
    source, target = watch.foreign_key_names
    links = [watch.model(**{f"{source}_id": other_pk, target: instance}) for other_pk in other_pks]
    watch.model._base_manager.using(using).bulk_create(links, ignore_conflicts=True)


def _lock_affected_rows(watches: Iterable[tuple[Binding, Watch]], instance: Model, using: str) -> list[_Row]:
    rows: list[_Row] = []
    for binding, watch in watches:
        if (pk := getattr(instance, watch.model._meta.pk.attname)) is not None:
            rows += _lock_rows(binding, watch.build_affected_filter(pk), using)
    return rows


def _lock_rows(binding: Binding, condition: Q, using: str, instance: Model | None = None) -> list[_Row]:
    """Lock and return the connected rows that match `condition`.

    If two transactions change the relations of the same row, the lock makes the second transaction wait. The
    event of the second transaction then includes both changes.
    """
    model = binding.model
    # Without an instance, only the default manager determines which rows belong to a proxy.
    manager = model._default_manager if model._meta.proxy and instance is None else model._base_manager
    rows = model._base_manager.using(using).filter(pk__in=manager.filter(condition).values("pk"))
    if UPDATED in binding.events and connections[using].features.has_select_for_no_key_update:
        rows = rows.select_for_update(no_key=True)
    return [_Row(model, pk, instance) for pk in rows.order_by("pk").values_list("pk", flat=True)]


def _record_changes(rows: Iterable[_Row], using: str) -> None:
    for row in {(row.model, row.pk): row for row in rows}.values():
        # A `post_save` receiver in the project can change a relation before the row's "created" event has
        # been written. Such a change is recorded when the save has finished.
        if save := next((save for save in _saves_in_progress.get() if save.is_saving(row, using)), None):
            save.postponed.append(row)
        else:
            record_related_change(registry[row.model], row.pk, using, row.instance)
