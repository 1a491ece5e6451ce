"""Get a new instance of a stored row.

Every save reads its row. Building a queryset for that makes a plain save about a third more expensive, so the
statements for a single row are compiled once where that gives the same result.
"""

from collections.abc import Collection, Iterable, Sequence
from functools import cache
from typing import Any

from django.apps import apps
from django.db import connections, router
from django.db.models import Field, Manager, Model, QuerySet
from django.db.models.expressions import RawSQL

from ..db.late_begin import begin_with_next_query
from ..db.routers import read_from
from .internals.models import Statement, compile_queryset


def get_database(instance: Model, arguments: dict[str, Any]) -> str:
    """Return the database of a write or a signal. A project that sends a signal itself may omit it."""
    return arguments.get("using") or router.db_for_write(type(instance), instance=instance)


def load_row(model: type[Model], pk: Any, using: str, *, lock: bool = False) -> Model | None:
    """Read a row. Return None if it does not exist."""
    if lock:
        begin_with_next_query(using)
    locks_in_statement = lock and connections[using].features.has_select_for_no_key_update
    with read_from(using):  # A manager can make further queries, for example to find a subclass.
        if _has_fixed_statement(model) and (
            statement := _compile_statement(model, using, locks_in_statement)
        ):
            names = [field.attname for field in model._meta.concrete_fields]
            found = _run_statement(statement, model, pk, using)
            return model.from_db(using, names, found[0]) if found else None
        if lock:
            lock_row(model, pk, using)
        # A project's base manager can hide rows.
        for rows in (model._base_manager.using(using), QuerySet(model, using=using)):
            for instance in rows.filter(pk=pk).order_by()[:1]:
                return instance
    return None


def lock_row(model: type[Model], pk: Any, using: str) -> None:
    """On PostgreSQL, take the lock that an update of the row takes. It does not block foreign key checks."""
    begin_with_next_query(using)
    if connections[using].features.has_select_for_no_key_update:
        rows: QuerySet[Model] = QuerySet(model, using=using).filter(pk=pk).order_by()
        list(rows.select_for_update(no_key=True).values_list("pk"))


def read_fields(
    model: type[Model], pks: Collection[Any], fields: Collection[Any], using: str, *, lock: bool
) -> list[dict[Any, Any]]:
    """Return the stored value of each field, for each row that exists. Rows are locked in a fixed order."""
    if lock:
        begin_with_next_query(using)
    names = ("pk", *(field.attname for field in fields))
    found: Iterable[Sequence[Any]]
    is_single = len(pks) == 1 and _has_plain_key(model)
    if is_single and (statement := _compile_statement(model, using, lock, names)):
        found = _run_statement(statement, model, next(iter(pks)), using)
    else:
        rows = _select_rows(model, using, lock=lock).filter(pk__in=pks).order_by(model._meta.pk.attname)
        found = rows.values_list(*names)
    return [dict(zip(fields, values, strict=True)) for _, *values in found]


def _select_rows(model: type[Model], using: str, *, lock: bool) -> QuerySet[Model]:
    rows: QuerySet[Model] = QuerySet(model, using=using)
    if lock:
        return rows.select_for_update(no_key=connections[using].features.has_select_for_no_key_update)
    return rows


def _has_plain_key(model: type[Model]) -> bool:
    return type(model._meta.pk).__module__ == Field.__module__


def _has_fixed_statement(model: type[Model]) -> bool:
    """Return whether the query for a row is always the same, and nothing needs to observe its queryset.

    django-zeal lets an instance follow its relations only if it comes from a queryset with a limit of one.
    """
    return _has_plain_key(model) and type(model._base_manager) is Manager and not apps.is_installed("zeal")


@cache
def _compile_statement(model: Any, using: str, lock: bool, names: tuple[str, ...] = ()) -> Statement | None:
    """Select the named columns, or all. Return None if the query has parameters besides the key."""
    rows = _select_rows(model, using, lock=lock).filter(pk=RawSQL("%s", [None])).order_by()
    statement = compile_queryset(rows.values_list(*names) if names else rows, using)
    return statement if len(statement.parameters) == 1 else None


def _run_statement(statement: Statement, model: type[Model], pk: Any, using: str) -> list[list[Any]]:
    connection: Any = connections[using]
    with connection.cursor() as cursor:
        cursor.execute(statement.sql, [model._meta.pk.get_db_prep_value(pk, connection)])
        rows = [list(row) for row in cursor.fetchall()]
    for values in rows:
        for index, column in enumerate(statement.columns):
            for convert in (*connection.ops.get_db_converters(column), *column.get_db_converters(connection)):
                values[index] = convert(values[index], column, connection)
    return rows
