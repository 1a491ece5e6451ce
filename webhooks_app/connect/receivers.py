"""Detect changes to connected rows and their relations, with Django's model signals.

The package docstring defines connected rows, bindings, watches and links.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import connections, router
from django.db.models import Model, Q
from django.db.models.signals import m2m_changed, post_delete, post_save, pre_delete, pre_save

from . import changes, hooks
from .announcements import Announcement
from .attributes import has_related_rows_in_memory
from .bindings import CREATED, DELETED, UPDATED, Binding, get_bindings, get_watches
from .deletions import take_deletion_snapshot
from .history import ensure_transaction, finally_unless_rolled_back
from .instances import lock_row
from .overrides import defer_until_save_returns, track_override
from .recording import Change, finish_deletions, prepare_change, record_deletion, start_deletion
from .relations import LinkWatch, RowWatch, Watch, get_concrete_model
from .saves import around_table_write, can_emit, get_own_bindings, on_post_save, postpone, track_save
from .snapshots import Snapshot

# Attributes that are stored on `instance._state` to pass information from one signal to the next.
_IS_FIXTURE: Final = "webhooks_is_fixture"
_AFFECTED_BY_UNLINK: Final = "webhooks_affected_by_unlink"
# What `pre_delete` found for each `instance._state`. A package can send that signal without `post_delete`,
# so these values are not stored on the instance, which could then no longer be pickled.
_affected_by_deletion: WeakKeyDictionary[Any, tuple[Announcement, list[Change]]] = WeakKeyDictionary()
_announced_deletions: WeakKeyDictionary[Any, tuple[Announcement, Any, Snapshot]] = WeakKeyDictionary()


def watch_model(binding: Binding) -> None:
    """Start detecting saves and deletions of the connected model."""
    hooks.listen(get_concrete_model(binding.model), pre_delete, _on_pre_delete)
    hooks.listen(get_concrete_model(binding.model), post_delete, _on_post_delete)
    if binding.reacts_to(CREATED) or binding.reacts_to(UPDATED):
        _wrap_saves(binding.model)
        hooks.wrap(binding.model, "_save_table", around_table_write)
        hooks.listen(binding.model, post_save, on_post_save)


def watch_relations(binding: Binding, watches: Iterable[Watch]) -> None:
    """Start detecting changes to relations of the connected model."""
    for watch in watches:
        if watch in binding.watches:
            continue
        binding.watches.append(watch)
        if isinstance(watch, LinkWatch):
            m2m_changed.connect(_on_m2m_changed, sender=watch.model)
            hooks.listen(watch.field.model, pre_save, _mark_fixture)
        if watch.includes_saves:
            _wrap_saves(watch.model)
        if watch.model._meta.auto_created:
            # Admin inlines delete these links directly, and Django sends no signals for them.
            hooks.wrap(watch.model, "delete", _around_write)
        else:
            hooks.listen(watch.model, pre_delete, _on_related_pre_delete)
            hooks.listen(watch.model, post_delete, _on_related_post_delete)


def _wrap_saves(model: type[Model]) -> None:
    hooks.wrap(model, "save_base", _around_write)
    if model.save is not Model.save:
        hooks.wrap(model, "save", _around_overridden_save)


def _get_database(instance: Model, arguments: dict[str, Any]) -> str:
    """Return the database of a write or a signal. A project that sends a signal itself may omit it."""
    return arguments.get("using") or router.db_for_write(type(instance), instance=instance)


def _around_overridden_save(
    model: type[Model], instance: Model, save: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    with track_override(instance):
        # `save()` may open its own transaction, after which it is too late to defer the events.
        if has_related_rows_in_memory(instance):
            using = _get_database(instance, kwargs)
            if _may_emit(model, instance, using, kwargs):
                defer_until_save_returns(instance, using)
        return save(*args, **kwargs)


def _around_write(
    model: type[Model], instance: Model, write: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Run a save, or the deletion of a link, in a transaction if it can emit an event."""
    if kwargs.get("raw"):
        return write(*args, **kwargs)
    using = _get_database(instance, kwargs)
    bindings = get_own_bindings(model, instance)
    if not _may_emit(model, instance, using, kwargs):
        with track_save(bindings, instance, using):
            return write(*args, **kwargs)
    defer_until_save_returns(instance, using)
    watches = [(binding, watch) for binding, watch in get_watches(model) if watch.includes_saves]
    with ensure_transaction(using), _track_relations(watches, instance, using):
        for binding in bindings:
            needs_state = binding.compares_states and not binding.is_suppressed
            if needs_state and (pk := binding.get_pk(instance)) is not None:
                prepare_change(binding, pk, using, instance)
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


@contextmanager
def _track_relations(watches: list[tuple[Binding, Watch]], instance: Model, using: str) -> Iterator[None]:
    """Record a write of `instance` as a change of the connected rows that it is related to.

    Those rows are looked up before and after the write, because the write can move `instance` from one
    connected row to another.
    """
    if not watches:
        yield
        return
    before = _lock_and_find_affected(watches, instance, using)
    destinations: list[Change] = []
    for binding, watch in watches:
        if binding.compares_states and (destination := watch.build_destination_filter(instance)):
            destinations += _find_changes(binding, watch, destination, using)
    _prepare_changes([*before, *destinations], using)
    with finally_unless_rolled_back(
        using, lambda: _record_changes([*before, *_find_affected(watches, instance, using)], using)
    ):
        yield


def _is_sent_by_django(instance: Model, details: dict[str, Any]) -> bool:
    """Django sends a deletion signal with `origin`, in an atomic block that it opens without a savepoint."""
    blocks = connections[_get_database(instance, details)].atomic_blocks
    return "origin" in details and bool(blocks) and not blocks[-1].savepoint


def _get_deletion_binding(instance: Model, details: dict[str, Any]) -> Binding | None:
    """Django sends the deletion signals once for each table of an instance, and a project only once."""
    table = get_concrete_model(type(instance))
    bindings = get_bindings(type(instance))
    if _is_sent_by_django(instance, details):
        bindings = [binding for binding in bindings if get_concrete_model(binding.model) is table]
    return next(iter(bindings), None)


def _on_pre_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    binding = _get_deletion_binding(instance, details)
    if binding is None:
        return
    using = _get_database(instance, details)
    _announced_deletions.pop(instance._state, None)
    if _is_sent_by_django(instance, details):
        changes.flush_before_deletion(binding, binding.get_pk(instance), using)
        start_deletion(binding, instance, using, batch=(sender, id(details["origin"])))
    elif binding.is_suppressed:  # The deferred events of earlier writes still need the row.
        changes.flush_before_deletion(binding, binding.get_pk(instance), using)
    elif DELETED in binding.events:
        # The signal is not Django's. It counts only if `post_delete` follows.
        pk = binding.get_pk(instance)
        with ensure_transaction(using):
            changes.flush_before_deletion(binding, pk, using)
            snapshot = take_deletion_snapshot(binding, instance, using)
        _announced_deletions[instance._state] = (Announcement(using), pk, snapshot)


def _on_post_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    binding = _get_deletion_binding(instance, details)
    if binding is None:
        return
    using = _get_database(instance, details)
    announced = _announced_deletions.pop(instance._state, None)
    finish_deletions(binding, binding.get_pk(instance), using, batch=(sender, id(details.get("origin"))))
    if announced is None:
        return
    announcement, pk, snapshot = announced
    with ensure_transaction(using):
        changes.flush_before_deletion(binding, pk, using)
        # The save of a soft deletion emits the event if the row no longer meets the condition.
        if not announcement.precedes_deleted_event(binding, pk):
            record_deletion(binding, pk, snapshot, using)


def _mark_fixture(instance: Model, *, raw: bool = False, **_: Any) -> None:
    """Record whether the instance was saved by `loaddata`, which must not emit events.

    `loaddata` sets many-to-many fields after the save, and the `m2m_changed` signal has no `raw` argument.
    """
    vars(instance._state)[_IS_FIXTURE] = raw


def _on_related_pre_delete(sender: type[Model], instance: Model, **details: Any) -> None:
    hooks.run_last(post_delete, sender, _on_related_post_delete)
    using = _get_database(instance, details)
    watches = [
        (binding, watch)
        for binding, watch in get_watches(get_concrete_model(type(instance)))
        if isinstance(watch, RowWatch) or watch.is_django_field
    ]
    with ensure_transaction(using):
        affected = _lock_and_find_affected(watches, instance, using)
        _prepare_changes(affected, using)
    _affected_by_deletion[instance._state] = (Announcement(using), affected)


def _on_related_post_delete(instance: Model, **details: Any) -> None:
    if instance._state not in _affected_by_deletion:
        return
    using = _get_database(instance, details)
    announcement, affected = _affected_by_deletion.pop(instance._state)
    if not _is_sent_by_django(instance, details):
        # The rows that a soft deletion has cascaded to are still stored.
        affected = [
            change
            for change in affected
            if not announcement.precedes_deleted_event(change.binding, change.pk)
        ]
    with ensure_transaction(using):
        _record_changes(affected, using)


def _on_m2m_changed(sender: type[Model], instance: Model, action: str, **details: Any) -> None:
    hooks.run_last(m2m_changed, sender, _on_m2m_changed)
    using = _get_database(instance, details)
    state = vars(instance._state)
    other_pks = details["pk_set"]
    # `pk_set` is None for clear(). It is empty if the call changes no links.
    if state.get(_IS_FIXTURE) or (other_pks is not None and not other_pks):
        return
    # Django's managers send this signal inside a transaction, but third-party managers may not.
    with ensure_transaction(using):
        state_key = f"{_AFFECTED_BY_UNLINK}:{sender._meta.label}"
        if action in ("post_remove", "post_clear"):
            _record_changes(state.pop(state_key, ()), using)
            return
        linked = _find_linked(sender, instance, other_pks, using, reverse=details["reverse"], action=action)
        if action == "post_add":
            _record_changes(linked, using)
            return
        _prepare_changes(linked, using)
        if action != "pre_add":
            # The links are about to be removed. Keep the affected rows for the "post_" signal.
            state[state_key] = linked


def _find_linked(
    through: type[Model], instance: Model, other_pks: Any, using: str, *, reverse: bool, action: str
) -> list[Change]:
    """Return a change for each connected row that the links between `instance` and `other_pks` affect.

    `other_pks` holds the primary keys at the other end of the links. None selects all links of `instance`.
    """
    found: list[Change] = []
    for binding, watch in get_watches(through):
        if not isinstance(watch, LinkWatch) or (action == "pre_add" and not binding.compares_states):
            continue
        # Whether `instance` is at the source end of the relation, as `LinkWatch` defines it.
        is_source = reverse == watch.reverse
        # Several models can share a third-party through model, so the instance may belong to another field.
        if is_source and (watch.is_django_field or isinstance(instance, watch.field.model)):
            found += _find_source_changes(binding, watch, instance, using)
        if watch.is_django_field and (not is_source or watch.field.remote_field.symmetrical):
            if is_source and action == "post_add" and through._meta.auto_created:
                _add_mirror_links(watch, instance, other_pks, using)
            if action == "pre_add":
                condition = Q(**{f"{watch.prefix}pk__in": other_pks})
            else:
                condition = watch.build_linked_filter(instance, other_pks)
            found += _find_changes(binding, watch, condition, using)
    return found


def _find_source_changes(binding: Binding, watch: LinkWatch, instance: Model, using: str) -> list[Change]:
    if watch.prefix:
        return _find_changes(binding, watch, Q(**{f"{watch.prefix}pk": instance.pk}), using)
    if binding not in get_bindings(instance._meta.model):
        return []
    return [_build_change(binding, watch, binding.get_pk(instance), instance)]


def _add_mirror_links(watch: LinkWatch, instance: Model, other_pks: Collection[Any], using: str) -> None:
    """Insert the reverse links of a symmetrical relation, which Django adds only after its last signal."""
    source, target = watch.foreign_key_names
    links = [watch.model(**{f"{source}_id": other_pk, target: instance}) for other_pk in other_pks]
    watch.model._base_manager.using(using).bulk_create(links, ignore_conflicts=True)


def _lock_and_find_affected(
    watches: list[tuple[Binding, Watch]], instance: Model, using: str
) -> list[Change]:
    """Return a change for each connected row that `instance` is related to before it is written.

    `instance` is locked first, so that no other transaction can move it. Connected rows are locked after it,
    which is also the order in a transaction that starts with `select_for_update()` on `instance`.
    """
    for model in {
        watch.model for binding, watch in watches if watch.includes_saves and binding.reacts_to(UPDATED)
    }:
        if (pk := getattr(instance, model._meta.pk.attname)) is not None:
            lock_row(model, pk, using)
    return _find_affected(watches, instance, using)


def _prepare_changes(found: Iterable[Change], using: str) -> None:
    for change in _sort_for_locking(found):
        prepare_change(change.binding, change.pk, using, change.instance)


def _find_affected(watches: Iterable[tuple[Binding, Watch]], instance: Model, using: str) -> list[Change]:
    found: list[Change] = []
    for binding, watch in watches:
        if (pk := getattr(instance, watch.model._meta.pk.attname)) is not None:
            found += _find_changes(binding, watch, watch.build_affected_filter(pk), using)
    return found


def _find_changes(binding: Binding, watch: Watch, condition: Q, using: str) -> list[Change]:
    """Return a change for each connected row that matches `condition`."""
    model = binding.model
    # Without an instance, only the default manager determines which rows belong to a proxy.
    manager = model._default_manager if model._meta.proxy else model._base_manager
    pks = manager.using(using).filter(condition).order_by("pk").values_list("pk", flat=True)
    return [_build_change(binding, watch, pk) for pk in dict.fromkeys(pks)]


def _build_change(binding: Binding, watch: Watch, pk: Any, instance: Model | None = None) -> Change:
    tolerated_as = None if binding.related else "many-to-many change"
    if isinstance(watch, RowWatch) and watch.is_set_null:
        tolerated_as = "foreign key change"
    return Change(binding, pk, instance=instance, is_indirect=True, tolerated_as=tolerated_as)


def _sort_for_locking(found: Iterable[Change]) -> list[Change]:
    """Return one change for each binding and row. A fixed order keeps two single writes from deadlocking."""
    by_binding: dict[Binding, dict[Any, Change]] = {}
    for change in found:
        by_binding.setdefault(change.binding, {})[change.pk] = change
    return [by_pk[pk] for by_pk in by_binding.values() for pk in sorted(by_pk)]


def _record_changes(found: Iterable[Change], using: str) -> None:
    for change in _sort_for_locking(found):
        changes.enqueue(change, using)
        # A signal receiver in the project can change a relation while the row is being saved.
        if not postpone(change, using):
            changes.flush(change.binding, change.pk, using)
