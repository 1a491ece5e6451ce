"""The private methods, caches and queries of models."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import router
from django.db.models import Model, Q, QuerySet, deletion
from django.db.models.sql import Query
from django.utils.functional import LazyObject

# The method that a save calls for each of its tables. It returns whether it has updated an existing row.
SAVE_TABLE: Final = "_save_table"
# The method that runs a save's UPDATE statement.
DO_UPDATE: Final = "_do_update"
# The attribute of an instance that holds the results of `prefetch_related()`.
PREFETCH_CACHE: Final = "_prefetched_objects_cache"
# The class whose `delete()` removes the rows of a `delete()` call. It sends `post_delete` for the rows of a
# model in the opposite order of `pre_delete`.
Collector: Any = deletion.Collector
# The method of that class whose false result allows a deletion without loading the rows.
HAS_SIGNAL_LISTENERS: Final = "_has_signal_listeners"
_IS_MARKED: Final = "webhooks_is_marked"


class TableWrite(NamedTuple):
    """The arguments of `SAVE_TABLE`."""

    is_raw: bool
    table: Any
    using: Any


class Statement(NamedTuple):
    """The SQL of a queryset, its parameters, and the expressions that it selects."""

    sql: str
    parameters: Sequence[Any]
    columns: list[Any]


def parse_table_write(args: Sequence[Any], kwargs: Mapping[str, Any]) -> TableWrite:
    """Return the arguments of a call of `SAVE_TABLE`."""
    names = ("raw", "cls", "force_insert", "force_update", "using")
    arguments = dict(zip(names, args, strict=False), **kwargs)
    return TableWrite(bool(arguments.get("raw")), arguments.get("cls"), arguments.get("using"))


def parse_updated_values(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[Any, Any]:
    """Return the value that a call of `DO_UPDATE` assigns to each field."""
    return {field: value for field, _, value in (kwargs["values"] if "values" in kwargs else args[3])}


def narrow_update(args: Sequence[Any], condition: Q) -> tuple[Any, ...]:
    """Return the arguments with which `DO_UPDATE` writes only a matching row, and is otherwise false."""
    return args[0].filter(condition), *args[1:]


def get_collected(collector: Any) -> Mapping[type[Model], Collection[Model]]:
    """Return the instances that a `Collector` deletes with signals, by sender."""
    return collector.data  # type: ignore[no-any-return]


def get_fast_deletes(collector: Any) -> list[QuerySet[Any]]:
    """Return the list of the querysets that a `Collector` deletes without signals. It can be changed."""
    return collector.fast_deletes  # type: ignore[no-any-return]


def call_after_pre_delete(collector: Any, function: Callable[[], None]) -> None:
    """Call `function` between the `pre_delete` signals of a `Collector` and its first statement."""
    querysets = collector.fast_deletes

    def iterate() -> Iterator[QuerySet[Any]]:
        collector.fast_deletes = querysets
        function()
        yield from querysets

    collector.fast_deletes = iterate()


def list_field_updates(collector: Any) -> list[tuple[Any, Any, Any]]:
    """Return each foreign key that a `Collector` assigns, with the value and a queryset or the instances."""
    return [(key, value, rows) for (key, value), groups in collector.field_updates.items() for rows in groups]


def list_dependent_keys(model: type[Model]) -> list[Any]:
    """Return the foreign keys whose `on_delete` applies when a row of the model is deleted."""
    relations: Iterable[Any] = deletion.get_candidate_relations_to_delete(model._meta)
    return [relation.field for relation in relations]


def unwrap_lazy_object(value: Any) -> Any:
    """Return what a lazy object, such as `request.user`, has loaded so far. Return other values unchanged."""
    return vars(value).get("_wrapped") if issubclass(type(value), LazyObject) else value


def get_relation_cache(instance: Model) -> dict[str, Any]:
    """Return the objects that the foreign keys and one-to-one relations have loaded, by accessor name."""
    return instance._state.fields_cache


def set_relation_cache(instance: Model, cache: dict[str, Any]) -> None:
    """Replace the loaded objects. Django reads them with `[]` and `in`, and calls `copy()` for a copy."""
    instance._state.fields_cache = cache


def get_chosen_database(queryset: QuerySet[Any]) -> str | None:
    """Return the alias that was passed to `using()`, if any."""
    return queryset._db  # type: ignore[attr-defined,no-any-return]


def get_write_database(queryset: Any) -> str:
    """Return the database that a write of a queryset uses."""
    return queryset._db or router.db_for_write(queryset.model, **queryset._hints)


def mark_queryset(queryset: QuerySet[Any]) -> None:
    """Mark a queryset, its copies, and its unions with `|`."""
    setattr(queryset.query, _IS_MARKED, True)


def is_marked(queryset: QuerySet[Any]) -> bool:
    """Return whether `mark_queryset()` applies to a queryset."""
    return hasattr(queryset.query, _IS_MARKED)


def is_rejected_for_update(queryset: QuerySet[Any]) -> bool:
    """Return whether `update()` raises an exception for this queryset, whatever the values are."""
    query = queryset.query
    return bool(query.is_sliced or query.combinator or query.distinct_fields)


def select_written_rows(queryset: QuerySet[Any], using: str) -> QuerySet[Any]:
    """Return the rows that `update()` or `delete()` would write, as a queryset that can be locked.

    As in Django's own statement, a filter on one table is checked again after waiting for a lock.
    """
    query = queryset.query.chain(Query)
    query.distinct = False
    query.select_related = False
    rows: QuerySet[Any] = QuerySet(queryset.model, query=query, using=using).order_by()
    has_joins = query.count_active_tables() > 1 or query.extra_tables
    if has_joins or query.group_by or query.where.contains_over_clause:
        return QuerySet(queryset.model, using=using).filter(pk__in=rows.values("pk")).order_by()
    return rows


def remove_filters(queryset: QuerySet[Any], using: str) -> QuerySet[Any]:
    """Return all rows of a queryset's model, with its annotations and its order."""
    query = queryset.query.chain()
    query.clear_where()
    return QuerySet(queryset.model, query=query, using=using)


def add_filter(queryset: QuerySet[Any], condition: Q) -> None:
    """Narrow a queryset itself, instead of a copy."""
    queryset.query.add_q(condition)
    queryset._result_cache = None


def mark_as_written(queryset: Any) -> None:
    """Make a queryset run its query again, on the database for writes, as after its `update()`."""
    queryset._for_write = True
    queryset._result_cache = None


def intercept_inserts(queryset: Any, around: Callable[..., list[Any]]) -> Any:
    """Return a copy whose `bulk_create()` calls `around(insert, instances, **options)` for each statement."""
    copy = queryset._chain()
    copy._insert = partial(around, queryset._chain()._insert)
    return copy


def compile_queryset(queryset: QuerySet[Any], using: str) -> Statement:
    """Return the statement that a queryset would run."""
    compiler = queryset.query.get_compiler(using)
    sql, parameters = compiler.as_sql()
    return Statement(sql, parameters, [column for column, *_ in compiler.select])
