"""Follow the statements of `bulk_create()`, and queue a change for each row that they insert or update."""

import logging
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import batched
from typing import Any, Final

from django.db import connections, transaction
from django.db.models import BooleanField, ExpressionWrapper, F, Model, Q, QuerySet, Value
from django.db.models.expressions import RawSQL

from ..runtime.logs import LogLimiter
from . import changes, locks, shared_rows
from .affected import find_parents, prepare_destinations, record_changes
from .bindings import CREATED, get_bindings, select_emitting
from .bulk_updates import UNKNOWN, BulkUpdate, list_table_watches
from .instances import select_by_keys
from .recording import Change, build_change
from .relations import can_be_related, get_loaded_key
from .saves import capture_instance

logger = logging.getLogger("webhooks_app.pipeline")

# SQLite limits the depth of an expression to 1,000.
_CONDITIONS_PER_QUERY: Final = 200
_warnings = LogLimiter(seconds=math.inf)

# Runs one statement for some instances, and returns the values of `returning_fields` for each written row.
type Insert = Callable[..., list[Any]]


class BulkInsert:
    """New rows of one model. It is false if they can emit nothing."""

    def __init__(self, model: type[Model], using: str) -> None:
        self._model = model
        self._using = using
        creating = select_emitting((binding, CREATED) for binding in get_bindings(model))
        self._bindings = [binding for binding, _ in creating]
        # A new row has no child yet.
        self._watches = [pair for pair in list_table_watches(model, using) if not pair[1].child]
        self._has_relatives = False
        self._instances: dict[Any, Model | None] = {}

    def __bool__(self) -> bool:
        return bool(self._bindings or self._watches)

    def around_insert(self, insert: Insert, instances: Sequence[Model], **options: Any) -> list[Any]:
        """Run one statement of `bulk_create()`, and find out what it has written."""
        if self._prepare_destinations(instances):
            self._has_relatives = True
        update = self._build_update(options)
        if not (update or self._bindings or self._has_relatives):
            return insert(instances, **options)
        if not connections[self._using].features.can_return_rows_from_bulk_insert:
            return self._insert_without_returning(insert, instances, options)
        # Django asks for no keys if it ignores conflicts, or if the instances have theirs.
        wanted = list(options.pop("returning_fields") or ())
        options["returning_fields"] = [*wanted, *self._model._meta.pk_fields]
        if options["update_fields"] and locks.takes_turns(self._using) and self._model._meta.managed:
            update, rows = self._upsert(insert, instances, options)
        else:
            rows = _run(update, insert, instances, options, using=self._using)
        pks = self._list_pks(rows)
        is_aligned = len(pks) == len(instances)
        by_pk = dict(zip(pks, instances, strict=True)) if is_aligned else {row.pk: row for row in instances}
        self.add({pk: by_pk.get(pk) for pk in pks if pk not in update.pks})
        update.finish()
        return [row[: len(wanted)] for row in rows] if wanted else []

    def add(self, instances: Mapping[Any, Model | None]) -> None:
        """Note the keys of rows that have been inserted, with their instances if those are known."""
        self._instances |= instances

    def list_announced(self) -> list[Model]:
        """Return the known instances for which `finish()` has queued a `created` event."""
        return [row for row in self._instances.values() if row is not None and self._bindings]

    def finish(self, *, has_relatives: bool = False) -> None:
        """Queue the changes. `has_relatives` says that the rows can belong to connected ones."""
        for binding in self._bindings:
            for pk, instance in self._instances.items():
                change = Change(binding, pk, CREATED, instance)
                if instance is not None:
                    capture_instance(change, instance, self._using)
                changes.enqueue(change, self._using)
        for binding, watch in self._watches if has_relatives or self._has_relatives else ():
            if shared_rows.locks_parents(binding, watch, self._using):
                anchors = shared_rows.list_parent_keys(watch, self._instances, self._using)
                shared_rows.note_parents(binding, watch, anchors, self._using)
            if watch.foreign_key is not None or not watch.is_for_tenant:
                parents = find_parents(binding, watch, self._instances, self._using).values()
                record_changes(
                    [build_change(binding, watch, pk) for pk in set().union(*parents)], self._using
                )

    def _prepare_destinations(self, instances: Sequence[Model]) -> bool:
        """Prepare the connected rows that the instances join, and return whether there can be any."""
        for binding, watch in self._watches:
            if watch.foreign_key is not None and binding.needs_state(watch):
                values = [get_loaded_key(instance, watch.foreign_key) for instance in instances]
                prepare_destinations(binding, watch, values, self._using)
        return any(can_be_related(watch, instance) for _, watch in self._watches for instance in instances)

    def _insert_without_returning(
        self, insert: Insert, instances: Sequence[Model], options: dict[str, Any]
    ) -> list[Any]:
        """MySQL reports only the generated key of a single row, and not which rows had a conflict."""
        meta = self._model._meta
        if options["on_conflict"] is not None:
            if _warnings.allow(meta.label):
                logger.warning(
                    "bulk_create() with ignore_conflicts or update_conflicts emits no events for %s, because "
                    "MySQL does not report the rows that it writes. Call emit_model_events() for them.",
                    meta.label,
                )
            return insert(instances, **options)
        if meta.auto_field is None or meta.auto_field in options["fields"]:
            self.add({instance.pk: instance for instance in instances})
            return insert(instances, **options)
        for instance in instances:
            ((pk,),) = insert([instance], **options | {"returning_fields": [meta.auto_field]})
            self.add({pk: instance})
        return []

    def _build_update(self, options: dict[str, Any]) -> BulkUpdate:
        return BulkUpdate(self._model, dict.fromkeys(options["update_fields"] or (), UNKNOWN), self._using)

    def _upsert(
        self, insert: Insert, instances: Sequence[Model], options: dict[str, Any]
    ) -> tuple[BulkUpdate, list[Any]]:
        """Repeat the statement if it updates a row that another transaction inserted too late to be read."""
        locked_before = None
        while True:
            update = self._build_update(options)
            with transaction.atomic(using=self._using):
                rows = _run(update, insert, instances, options, using=self._using)
                locked = set(update.pks)
                # PostgreSQL keeps its lock on a row that had a conflict. A trigger can lock a new one too.
                was_locked = RawSQL("xmax::text <> '0'", [], BooleanField())
                new_pks = set(self._list_pks(rows)) - locked if locked != locked_before else set()
                parts = select_by_keys(self._model, new_pks, self._using)
                if not any(part.filter(was_locked).exists() for part in parts):
                    return update, rows
                transaction.set_rollback(True, using=self._using)
            locked_before = locked

    def _list_pks(self, rows: list[Any]) -> list[Any]:
        meta = self._model._meta
        return [tuple(row[-len(meta.pk_fields) :]) if meta.is_composite_pk else row[-1] for row in rows]


def _run(
    update: BulkUpdate, insert: Insert, instances: Sequence[Model], options: dict[str, Any], *, using: str
) -> list[Any]:
    """Prepare the rows that a statement is going to update, and run it."""
    if options["update_fields"]:
        # MariaDB takes no fields, and updates a row that has the same value for any unique one.
        for unique in [options["unique_fields"]] if options["unique_fields"] else _list_keys(update.model):
            for condition in _build_conflict_filters(instances, unique):
                update.lock(QuerySet(update.model, using=using).filter(condition))
        update.prepare()
    return insert(instances, **options)


def _list_keys(model: type[Model]) -> list[Sequence[Any]]:
    """Return each set of fields that is unique."""
    meta = model._meta
    names = [*meta.unique_together, *(constraint.fields for constraint in meta.total_unique_constraints)]
    return [
        meta.pk_fields,
        *([column] for column in meta.concrete_fields if column.unique and not column.primary_key),
        *([meta.get_field(name) for name in key] for key in names),
    ]


def _build_conflict_filters(instances: Sequence[Model], unique: Collection[Any]) -> Iterator[Q]:
    """Yield the filters for the stored rows that have the same values as an instance in these fields."""
    columns = [column for key in unique for column in getattr(key, "fields", [key])]
    constraints = instances[0]._meta.constraints
    are_nulls_equal = any(getattr(constraint, "nulls_distinct", None) is False for constraint in constraints)
    keys = [{column.attname: _read_value(column, instance) for column in columns} for instance in instances]
    conditions = [Q(**key) for key in keys if are_nulls_equal or None not in key.values()]
    for part in batched(conditions, _CONDITIONS_PER_QUERY, strict=False):
        yield Q(*part, _connector=Q.OR)


def _read_value(column: Any, instance: Model) -> Any:
    """Return the value that the statement inserts, or an expression for it."""
    if not column.generated:
        return column.pre_save(instance, add=True)
    replacements: dict[Any, Any] = {}
    for source in instance._meta.concrete_fields:
        if not source.generated:
            value = _read_value(source, instance)
            expression = value if hasattr(value, "resolve_expression") else Value(value, source)
            replacements |= dict.fromkeys([F(source.name), F(source.attname)], expression)
    return ExpressionWrapper(column.expression.replace_expressions(replacements), column.output_field)
