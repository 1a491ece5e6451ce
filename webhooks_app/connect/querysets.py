"""Detect `QuerySet.update()` and `bulk_create()`, for which Django sends no signals.

`bulk_update()`, the managers of relations and the asynchronous methods call these two. The wrappers are never
removed, because another package can have wrapped them in turn.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache, wraps
from typing import Any

from django.core.exceptions import FieldDoesNotExist
from django.db.models import Model, QuerySet, Subquery
from django.db.models.expressions import BaseExpression, RawSQL

from ..exceptions import OutboxError
from .bindings import is_observed
from .bulk_deletions import BulkDeletion
from .bulk_inserts import BulkInsert
from .bulk_updates import BulkUpdate
from .history import is_in_transaction
from .instances import build_key_filters, read_fields
from .internals.models import (
    get_write_database,
    intercept_inserts,
    is_marked,
    is_rejected_for_update,
    mark_as_written,
    remove_filters,
    select_written_rows,
)
from .saves import note_committed_inserts
from .transactions import ensure_transaction


@cache
def install() -> None:
    """Wrap the two methods, unless that has been done."""
    for name, around in (("update", _around_update), ("bulk_create", _around_bulk_create)):
        setattr(QuerySet, name, _wrap(getattr(QuerySet, name), around))


def _wrap(method: Callable[..., Any], around: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def wrapper(queryset: QuerySet[Any], /, *args: Any, **kwargs: Any) -> Any:
        if not is_observed(queryset.model):
            return method(queryset, *args, **kwargs)
        return around(queryset, method, *args, **kwargs)

    return wrapper


def _around_update(queryset: QuerySet[Any], update: Callable[..., int], /, **arguments: Any) -> int:
    model = queryset.model
    values = _parse_values(model, arguments)
    # A deletion follows the querysets that it has marked.
    if not values or is_rejected_for_update(queryset) or is_marked(queryset) or queryset.query.is_empty():
        return update(queryset, **arguments)
    using = get_write_database(queryset)
    statement = BulkUpdate(model, values, using)
    assigned_keys = [key for key in model._meta.pk_fields if key in values]
    if not (statement or (assigned_keys and (BulkDeletion(model, using) or BulkInsert(model, using)))):
        return update(queryset, **arguments)
    with ensure_transaction(using):
        statement.lock(select_written_rows(queryset, using))
        rows = remove_filters(queryset, using)
        statement.compute_keys(rows, primary_keys=assigned_keys)
        row_count = len(statement.pks)
        # Only the locked rows are written, because another transaction can add one that matches.
        parts = build_key_filters(model, statement.pks, using)
        renaming = _Renaming(statement, model, values, using) if assigned_keys else None
        statement.prepare()
        if len(parts) > 1 and _may_read_other_rows(queryset, values):
            count = update(queryset, **arguments)  # A later part would see what the earlier ones wrote.
            if count != row_count:
                raise OutboxError(f"The rows of {model._meta.label} changed during an update. Repeat it.")
        else:
            count = sum(update(rows.filter(keys), **arguments) for keys in parts)
        if not parts:
            update(rows.none(), **arguments)  # Django rejects invalid values even if there is no row.
        if renaming:
            renaming.finish()
        statement.finish()
    mark_as_written(queryset)
    return count


def _may_read_other_rows(queryset: QuerySet[Any], values: Mapping[Any, Any]) -> bool:
    expressions = [value for value in values.values() if isinstance(value, BaseExpression)]
    nodes = [*values.values(), *(node for expression in expressions for node in expression.flatten())]
    return bool(queryset.query.annotations) or any(
        isinstance(node, Subquery | QuerySet | RawSQL) for node in nodes
    )


def _parse_values(model: type[Model], arguments: Mapping[str, Any]) -> dict[Any, Any] | None:
    """Return the value for each column, or None if Django is going to reject a name."""
    values = {}
    for name, value in arguments.items():
        try:
            column: Any = model._meta.get_field(name)
        except FieldDoesNotExist:
            return None
        if not column.concrete or column.many_to_many:
            return None
        if isinstance(value, Model):
            if not (column.is_relation and isinstance(value, column.related_model._meta.concrete_model)):
                return None
            value = getattr(value, column.target_field.attname)
        if not column.generated:  # Django ignores its value.
            values[column] = value
    return values


class _Renaming:
    """The rows whose primary key a statement changes. Receivers see a deletion and a creation."""

    def __init__(
        self, statement: BulkUpdate, model: type[Model], values: Mapping[Any, Any], using: str
    ) -> None:
        self._model = model
        self._using = using
        self._new_pks = {}
        for pk in statement.pks:
            old_parts = pk if model._meta.is_composite_pk else (pk,)
            parts = tuple(
                statement.predict(pk, key) if key in values else old
                for key, old in zip(model._meta.pk_fields, old_parts, strict=True)
            )
            if parts != old_parts:
                self._new_pks[pk] = parts if model._meta.is_composite_pk else parts[0]
        statement.leave_out(self._new_pks)
        self._deletion = BulkDeletion(model, using)
        self._deletion.prepare(list(self._new_pks))

    def finish(self) -> None:
        """Queue the changes.

        Raises:
            OutboxError: The rows have other keys than predicted.
        """
        pks = set(self._new_pks.values())
        if len(read_fields(self._model, pks, (), self._using, lock=False)) != len(self._new_pks):
            raise OutboxError(
                f"This update gives rows of {self._model._meta.label} primary keys that cannot be known in "
                "advance, so it cannot emit their events. Assign the keys in Python."
            )
        self._deletion.finish()
        insertion = BulkInsert(self._model, self._using)
        insertion.add(dict.fromkeys(sorted(pks)))
        insertion.finish(has_relatives=True)


def _around_bulk_create(
    queryset: QuerySet[Any], create: Callable[..., Any], /, objs: Iterable[Model], *args: Any, **kwargs: Any
) -> Any:
    if not objs:
        return create(queryset, objs, *args, **kwargs)
    using = get_write_database(queryset)
    insertion = BulkInsert(queryset.model, using)
    if not (
        insertion or BulkUpdate(queryset.model, dict.fromkeys(queryset.model._meta.concrete_fields), using)
    ):
        return create(queryset, objs, *args, **kwargs)
    with ensure_transaction(using):
        instances = create(
            intercept_inserts(queryset.using(using), insertion.around_insert), objs, *args, **kwargs
        )
        insertion.finish()
    if not is_in_transaction(using):
        note_committed_inserts(insertion.list_announced())
    return instances
