"""Turn the paths in the arguments `related` and `tenant` into watches."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NamedTuple, cast

from django.db.models import ForeignObjectRel, ManyToOneRel, Model

from ..exceptions import ConfigurationError
from .relations import LinkWatch, RowWatch, Watch, get_concrete_model, list_compared_fields


class _Path(NamedTuple):
    """The relations that a path follows, and the field at which it ends, if any."""

    relations: list[Any]
    field: Any = None


def build_watches(model: type[Model], related: Sequence[str], tenant: Any) -> list[Watch]:
    """Return the watches for the arguments `related` and `tenant`.

    Raises:
        ConfigurationError: `related` is invalid.
    """
    if isinstance(related, str) or not all(isinstance(path, str) for path in related):
        raise ConfigurationError('related must be a list of accessor names, such as ["lines"].')
    if related and not model._meta.apps.models_ready:
        raise ConfigurationError("To use the `related` argument, call connect_model() in AppConfig.ready().")
    paths = [_parse_path(model, path) for path in related]
    tenant_path = _parse_tenant_path(model, tenant)
    # A function or a property can read the tenant from any single object.
    watches = _build_watches(paths, lead_to_tenant=tenant is not None and tenant_path is None)
    for watch in _build_watches([tenant_path] if tenant_path else [], lead_to_tenant=True):
        watches.append(replace(cast("RowWatch", watch), is_for_tenant=True))
    own_row = RowWatch(get_concrete_model(model), "", leads_to_tenant=tenant is not None)
    return [*watches, *(parent for watch in (own_row, *watches) for parent in _watch_parents(watch))]


def _watch_parents(watch: Watch) -> Iterator[RowWatch]:
    """Watch the tables that a model inherits, because they can be written without it."""
    if not isinstance(watch, RowWatch):
        return
    for link in watch.model._meta.concrete_fields:
        if link.remote_field and link.remote_field.parent_link:
            parent = get_concrete_model(link.remote_field.model)
            columns = frozenset(parent._meta.local_concrete_fields)
            if fields := columns & (list_compared_fields(watch) or columns):
                yield replace(
                    watch,
                    model=parent,
                    prefix=f"{watch.prefix}{link.name}__",
                    foreign_key=None,
                    fields=fields,
                    keys=frozenset({parent._meta.pk}),
                    child=watch.model,
                    parent=None,
                    is_shared=bool(watch.path),
                )


def parse_ignored_fields(model: type[Model], paths: Sequence[str]) -> frozenset[Any]:
    """Return the fields that the argument `ignore_in_bulk` names.

    Raises:
        ConfigurationError: The argument is invalid.
    """
    if isinstance(paths, str) or not all(isinstance(path, str) for path in paths):
        raise ConfigurationError('ignore_in_bulk must be a list of field names, such as ["view_count"].')
    fields = set()
    for path in paths:
        relations, _, name = path.rpartition("__")
        table = _parse_path(model, relations).relations[-1].related_model if relations else model
        columns = [key for key in table._meta.concrete_fields if name in (key.name, key.attname)]
        if not columns:
            names = ", ".join(sorted(key.name for key in table._meta.concrete_fields))
            raise ConfigurationError(f"{table.__name__} has no field {name!r}. Its fields are: {names}.")
        fields.add(columns[0])
    return frozenset(fields)


def _parse_tenant_path(model: type[Model], tenant: Any) -> _Path | None:
    """Return the single objects that lead to the column with a row's tenant, or None if they are unknown."""
    if not (isinstance(tenant, str) and model._meta.apps.models_ready):
        return None
    relations: list[Any] = []
    names = tenant.split(".")
    for position, name in enumerate(names, start=1):
        columns = [key for key in model._meta.concrete_fields if name in (key.name, key.attname)]
        names_only_a_key = names[position:] in (["pk"], ["id"]) and columns and columns[0].is_relation
        if columns and (position == len(names) or names_only_a_key or not columns[0].is_relation):
            return _Path(relations, columns[0])
        with suppress(ConfigurationError):
            (relation,) = _parse_path(model, name).relations
            if _is_single(relation) and position < len(names):
                relations.append(relation)
                model = relation.related_model
                continue
        break
    return None


def _is_single(relation: Any) -> bool:
    return bool(relation.many_to_one or relation.one_to_one)


def _build_watches(paths: list[_Path], *, lead_to_tenant: bool) -> list[Watch]:
    watches: list[Watch] = []
    for path in paths:
        prefix = ""
        for depth, relation in enumerate(path.relations, start=1):
            route = path.relations[:depth]
            if relation.many_to_many:
                is_reverse = isinstance(relation, ForeignObjectRel)
                field = relation.field if is_reverse else relation
                watches.append(
                    LinkWatch(field.remote_field.through, prefix, field, is_reverse, _get_parent(route))
                )
            prefix = f"{prefix}{relation.name}__"
            watch = _build_row_watch(route, prefix, paths)
            watches.append(replace(watch, leads_to_tenant=lead_to_tenant and all(map(_is_single, route))))
    return watches


def _parse_path(model: type[Model], path: str) -> _Path:
    relations: list[Any] = []
    names = path.split("__")
    for position, name in enumerate(names, start=1):
        accessors: dict[str, Any] = {
            get_accessor(field): field
            for field in model._meta.get_fields()
            if field.related_model is not None
        }
        can_be_field = bool(relations) and position == len(names)
        fields = {field.attname: field for field in model._meta.concrete_fields} if can_be_field else {}
        if name in accessors:
            relations.append(accessors[name])
            model = accessors[name].related_model
        elif name in fields:
            return _Path(relations, fields[name])
        else:
            choices = ", ".join(sorted(accessors)) or "none"
            message = f"{model.__name__} has no relation {name!r}. Its relations are: {choices}."
            if fields:
                message += f" A path can also end at one of its fields: {', '.join(sorted(fields))}."
            raise ConfigurationError(message)
    return _Path(relations)


def get_accessor(relation: Any) -> str:
    """Return the name of the attribute through which a row reaches a relation."""
    return str(relation.get_accessor_name() if isinstance(relation, ForeignObjectRel) else relation.name)


def _build_row_watch(route: list[Any], prefix: str, paths: list[_Path]) -> RowWatch:
    """Return the watch on the rows that the relations in `route` lead to, for all paths that reach them."""
    relation = route[-1]
    model = get_concrete_model(relation.related_model)
    passing = [path for path in paths if path.relations[: len(route)] == route]
    fields = {path.field for path in passing if path.field and path.relations == route}
    # A child on the way to a field is part of one connected row, and so most likely part of its data.
    is_unnamed_child = not fields and all(map(_leads_to_children, route))
    if is_unnamed_child or not all(path.field for path in passing):
        fields = set()
        keys = set()
    else:
        keys = {model._meta.pk, *split_keys(relation)[1]}
        for path in passing:
            if path.relations != route:
                keys.update(split_keys(path.relations[len(route)])[0])
    return RowWatch(
        model,
        prefix,
        foreign_key=relation.field if isinstance(relation, ManyToOneRel) else None,
        path="__".join(map(get_accessor, route)),
        fields=frozenset(fields),
        keys=frozenset(keys),
        parent=_get_parent(route),
        is_shared=not _leads_to_children(relation),
    )


def _get_parent(route: list[Any]) -> type[Model] | None:
    return route[-2].related_model if len(route) > 1 else None


def _leads_to_children(relation: Any) -> bool:
    return bool(relation.one_to_many or isinstance(relation, ManyToOneRel))


def split_keys(relation: Any) -> tuple[Sequence[Any], Sequence[Any]]:
    """Return the fields that a relation joins: those of the model that has it, and those at its other end."""
    if relation.many_to_many:
        return (), ()
    is_reverse = isinstance(relation, ForeignObjectRel)
    field = relation.field if is_reverse else relation
    referring = list(field.local_related_fields)
    if content_type := getattr(field, "content_type_field_name", None):
        # A `GenericRelation` is declared on the model that is referred to.
        referring.append(field.related_model._meta.get_field(content_type))
        is_reverse = not is_reverse
    referred = field.foreign_related_fields
    return (referred, referring) if is_reverse else (referring, referred)
