"""The private methods, caches and queries of models."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from django.db.models import Model, QuerySet, deletion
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


def get_collected(collector: Any) -> Mapping[type[Model], Collection[Model]]:
    """Return the instances that a `Collector` deletes with signals, by sender."""
    return collector.data  # type: ignore[no-any-return]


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


def compile_queryset(queryset: QuerySet[Any], using: str) -> Statement:
    """Return the statement that a queryset would run."""
    compiler = queryset.query.get_compiler(using)
    sql, parameters = compiler.as_sql()
    return Statement(sql, parameters, [column for column, *_ in compiler.select])
