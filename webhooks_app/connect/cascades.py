"""Follow the writes for which a `delete()` call sends no signals.

These are the foreign keys that it assigns, as with `SET_NULL`, and what the database does for `DB_CASCADE`,
`DB_SET_NULL` and `DB_SET_DEFAULT`. They also include the deletion of links, and that of a queryset of related
rows, which Django need not load if only the app listens to their signals.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import cache, wraps
from itertools import batched
from typing import Any, Final

from django.db import models, transaction
from django.db.models import Model, Q, QuerySet
from django.db.models.signals import post_delete, pre_delete

from ..db.late_begin import begin_with_next_query
from . import collectors, hooks, locks
from .bindings import get_bindings, get_watches, is_observed
from .bulk_deletions import BulkDeletion
from .bulk_updates import BulkUpdate
from .instances import ROWS_PER_QUERY, build_key_filters, select_by_keys
from .internals.models import (
    HAS_SIGNAL_LISTENERS,
    Collector,
    add_filter,
    call_after_pre_delete,
    get_collected,
    get_fast_deletes,
    list_dependent_keys,
    list_field_updates,
    mark_queryset,
    select_written_rows,
)
from .relations import LinkWatch, get_concrete_model

_DATABASE_ACTIONS: Final = (models.DB_CASCADE, models.DB_SET_NULL, models.DB_SET_DEFAULT)


@cache
def install() -> None:
    """Wrap the methods of Django's `Collector`, unless that has been done."""
    Collector.delete = _wrap_delete(Collector.delete)
    setattr(Collector, HAS_SIGNAL_LISTENERS, _wrap_listeners(getattr(Collector, HAS_SIGNAL_LISTENERS)))


def _wrap_listeners(has_listeners: Callable[[Any, Any], bool]) -> Callable[[Any, Any], bool]:
    @wraps(has_listeners)
    def needs_signals(collector: Any, model: type[Model]) -> bool:
        return has_listeners(collector, model) and not _can_skip_signals(collector, model)

    return needs_signals


def _can_skip_signals(collector: Any, model: type[Model]) -> bool:
    if not isinstance(collector.origin, QuerySet) or collector.origin.model is not model:
        return False
    has_receivers = any(hooks.has_other_receivers(signal, model) for signal in (pre_delete, post_delete))
    return not (has_receivers or get_bindings(model))


def _wrap_delete(delete: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(delete)
    def follow_and_delete(collector: Any, *args: Any, **kwargs: Any) -> Any:
        plan = _Plan(collector)
        with collectors.track(collector):
            if not plan.is_needed():
                return delete(collector, *args, **kwargs)
            with transaction.atomic(using=collector.using, savepoint=False):
                if any(hooks.has_other_receivers(pre_delete, model) for model in get_collected(collector)):
                    call_after_pre_delete(collector, plan.prepare)  # A receiver can move dependent rows.
                else:
                    plan.prepare()
                result = delete(collector, *args, **kwargs)
                plan.finish()
        return result

    return follow_and_delete


class _Plan:
    """The writes without signals of one `delete()` call."""

    def __init__(self, collector: Any) -> None:
        self._collector = collector
        self._using = collector.using
        # The keys of the rows that are known to be deleted, by table.
        self._deleted: defaultdict[type[Model], set[Any]] = defaultdict(set)
        self._deletions: list[tuple[BulkDeletion, list[Any]]] = []
        self._updates: list[BulkUpdate] = []

    def is_needed(self) -> bool:
        """Return whether any of the writes can emit an event. This takes no query."""
        collector = self._collector
        deleted = {*get_collected(collector), *(rows.model for rows in get_fast_deletes(collector))}
        return (
            any(self._build_update(key, value) for key, value, _ in list_field_updates(collector))
            or any(self._has_dependents(model, set()) for model in deleted)
            or bool(self._list_silent_models())
        )

    def prepare(self) -> None:
        """Lock the rows that are about to be written, and remember what their events need."""
        begin_with_next_query(self._using)
        silent_models = self._list_silent_models()
        pending = []
        for model, pks in self._lock_deleted_rows(silent_models):
            self._deleted[get_concrete_model(model)].update(pks)
            pending.append((model, pks))
            if model in silent_models:
                self._deletions.append((BulkDeletion(model, self._using), pks))
        while pending:
            pending += self._follow_keys(*pending.pop())
        self._lock_field_updates()
        for deletion, pks in self._deletions:
            deletion.prepare(pks)
        for update in self._updates:
            update.leave_out(self._deleted[get_concrete_model(update.model)])
            update.compute_keys(QuerySet(update.model, using=self._using))
            update.prepare()

    def finish(self) -> None:
        """Queue the changes."""
        for deletion, _ in reversed(self._deletions):
            deletion.finish()
        for update in self._updates:
            update.finish()

    def _build_update(self, key: Any, value: Any) -> BulkUpdate | None:
        if not is_observed(key.model):
            return None
        value = getattr(value, key.target_field.attname) if isinstance(value, Model) else value
        return BulkUpdate(key.model, {key: value}, self._using, is_cascade=True) or None

    def _build_database_update(self, key: Any) -> BulkUpdate | None:
        return self._build_update(
            key, None if key.remote_field.on_delete is models.DB_SET_NULL else key.db_default
        )

    def _list_silent_models(self) -> set[type[Model]]:
        """Return the models whose rows are deleted without signals, and must be followed."""
        origin = self._find_silent_origin()
        links = {rows.model for rows in get_fast_deletes(self._collector) if self._loses_targets(rows.model)}
        return links | {origin} if origin else links

    def _loses_targets(self, through: type[Model]) -> bool:
        """Return whether another transaction can add a link to a deleted row after its signal has arrived."""
        targets = {
            get_concrete_model(watch.field.model if watch.reverse else watch.field.related_model)
            for _, watch in (get_watches(through) if through._meta.auto_created else ())
            if isinstance(watch, LinkWatch)
        }
        deleted = map(get_concrete_model, get_collected(self._collector))
        return not targets.isdisjoint(deleted) and locks.takes_turns(self._using)

    def _find_silent_origin(self) -> type[Model] | None:
        """Return the model whose `delete()` was called, if its rows can emit events but get no signals."""
        origin = self._collector.origin
        model = origin.model if isinstance(origin, QuerySet) else type(origin)
        if not (issubclass(model, Model) and is_observed(model)):
            return None
        is_fast = any(rows.model is model for rows in get_fast_deletes(self._collector))
        return model if (is_fast or model._meta.auto_created) and BulkDeletion(model, self._using) else None

    def _has_dependents(self, model: type[Model], seen: set[type[Model]]) -> bool:
        """Return whether deleting a row can make the database write one that emits an event."""
        seen.add(model)
        return any(self._is_followed(key, seen) for key in _list_database_keys(model))

    def _is_followed(self, key: Any, seen: set[type[Model]]) -> bool:
        if key.remote_field.on_delete is not models.DB_CASCADE:
            return self._build_database_update(key) is not None
        if is_observed(key.model) and BulkDeletion(key.model, self._using):
            return True
        return key.model not in seen and self._has_dependents(key.model, seen)

    def _lock_deleted_rows(self, silent_models: set[type[Model]]) -> Iterator[tuple[type[Model], list[Any]]]:
        """Yield the keys of the rows that Django deletes, if the plan needs them.

        The lock keeps other transactions from adding dependent rows.
        """
        for model, instances in get_collected(self._collector).items():
            if model in silent_models or self._has_dependents(model, set()):
                parts = select_by_keys(model, [instance.pk for instance in instances], self._using)
                yield model, [pk for rows in parts for pk in _lock_for_deletion(rows)]
        fast_deletes = get_fast_deletes(self._collector)
        for rows in fast_deletes.copy():
            if rows.model in silent_models or self._has_dependents(rows.model, set()):
                pks = _lock_for_deletion(select_written_rows(rows, self._using))
                # A row that another transaction adds meanwhile must not be deleted without its events.
                index = next(index for index, other in enumerate(fast_deletes) if other is rows)
                fast_deletes[index : index + 1] = select_by_keys(rows.model, pks, self._using)
                yield rows.model, pks

    def _follow_keys(self, model: type[Model], pks: Collection[Any]) -> list[tuple[type[Model], list[Any]]]:
        """Lock the rows that the database writes for these deleted rows, and return those that it deletes."""
        found = []
        for key in _list_database_keys(model):
            if not self._is_followed(key, set()):
                continue
            parts = [
                select_written_rows(QuerySet(key.model).filter(**{f"{key.name}__pk__in": part}), self._using)
                for part in batched(pks, ROWS_PER_QUERY, strict=False)
            ]
            if key.remote_field.on_delete is not models.DB_CASCADE:
                self._add_update(self._build_database_update(key), parts)
                continue
            deleted = self._deleted[get_concrete_model(key.model)]
            if children := [pk for rows in parts for pk in _lock_for_deletion(rows) if pk not in deleted]:
                deleted.update(children)
                self._deletions.append((BulkDeletion(key.model, self._using), children))
                found.append((key.model, children))
        return found

    def _lock_field_updates(self) -> None:
        for key, value, rows in list_field_updates(self._collector):
            if isinstance(rows, QuerySet):
                mark_queryset(rows)
                parts = [select_written_rows(rows, self._using)]
            else:
                parts = select_by_keys(key.model, [instance.pk for instance in rows], self._using)
            update = self._build_update(key, value)
            self._add_update(update, parts)
            if update and isinstance(rows, QuerySet) and locks.takes_turns(self._using):
                # A row that another transaction attaches meanwhile must not be written without its events.
                add_filter(
                    rows,
                    Q(*build_key_filters(key.model, update.pks, self._using), Q(pk__in=[]), _connector=Q.OR),
                )

    def _add_update(self, update: BulkUpdate | None, parts: list[QuerySet[Any]]) -> None:
        if update is not None:
            self._updates.append(update)
            for rows in parts:
                update.lock(rows)


def _list_database_keys(model: type[Model]) -> list[Any]:
    return [key for key in list_dependent_keys(model) if key.remote_field.on_delete in _DATABASE_ACTIONS]


def _lock_for_deletion(rows: QuerySet[Any]) -> list[Any]:
    return list(rows.select_for_update().order_by(rows.model._meta.pk.attname).values_list("pk", flat=True))
