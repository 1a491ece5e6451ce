"""Find out which columns the events of a connected model depend on, and compare the values of a column."""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, Final

from django.db.models import ForeignObjectRel, JSONField, Manager, Model
lazy from rest_framework import fields as drf_fields
lazy from rest_framework import relations as drf_relations
lazy from rest_framework.utils.serializer_helpers import ReturnDict

from .bindings import Binding
from .recipients import ARGUMENTS, list_ambient_arguments
from .related_paths import get_accessor, split_keys
from .serializers import is_drf_serializer

# The methods with which a project's serializer, or one of its fields, could read anything.
_SERIALIZER_METHODS: Final = (
    "__init__",
    "_readable_fields",
    "build_field",
    "data",
    "fields",
    "get_extra_kwargs",
    "get_field_names",
    "get_fields",
)
_FIELD_METHODS: Final = ("get_attribute", "to_representation", "get_url")


class _UnknownColumns(Exception):
    """The project's own code takes part in building the event."""


class ReadColumns:
    """All columns that a binding's events depend on, by the path of accessors that leads to their row.

    Attributes:
        shown: The columns whose values are in the data, or that connect the rows in it.
        consulted: The columns that can affect an event in another way, such as through the order of a list.
        has_related_rows: Whether any of them belongs to another row than the connected one.

    Raises:
        _UnknownColumns: That cannot be known.
    """

    def __init__(self, binding: Binding) -> None:
        self.shown: defaultdict[str, set[Any]] = defaultdict(set)
        self.consulted: defaultdict[str, set[Any]] = defaultdict(set)
        self.has_related_rows = False
        if binding.condition or callable(binding.declared["context"]):
            raise _UnknownColumns
        if not is_drf_serializer(binding.schema_class):
            raise _UnknownColumns
        self._serializer = binding.build_serializer()
        self._add_serializer(self._serializer, binding.model, "")
        for name in set(ARGUMENTS).intersection(binding.getters).difference(list_ambient_arguments(binding)):
            if not isinstance(source := binding.declared[name], str):
                raise _UnknownColumns
            if self._follow(source.split("."), binding.model, "", via=self.consulted)[0] is not None:
                raise _UnknownColumns  # The text of an object can depend on any of its columns.

    @cached_property
    def on_any_path(self) -> set[Any]:
        """The columns that are shown or consulted."""
        return set().union(*self.shown.values(), *self.consulted.values())

    def represent(self, row: Model) -> Any:
        """Return a row's data. As with `many=True`, the fields are built only once, which costs the most."""
        return ReturnDict(self._serializer.to_representation(row), serializer=self._serializer)

    def _add_serializer(self, serializer: Any, model: type[Model], path: str) -> None:
        _require_stock(serializer, (*_SERIALIZER_METHODS, *_FIELD_METHODS))
        for field in serializer.fields.values():
            if not field.write_only:
                self._add_field(field, model, path)

    def _add_field(self, field: Any, model: type[Model], path: str) -> None:
        item = getattr(field, "child", None) or getattr(field, "child_relation", field)
        _require_stock(field, _FIELD_METHODS)
        _require_stock(item, _FIELD_METHODS)
        if isinstance(item, drf_fields.SerializerMethodField):
            raise _UnknownColumns
        names = [field.model_field.name] if isinstance(field, drf_fields.ModelField) else field.source_attrs
        if isinstance(field, drf_relations.PrimaryKeyRelatedField) and len(names) == 1:
            names = [getattr(_find_plain_field(model, names[0]), "attname", names[0])]  # It loads no row.
        target, path = self._follow(names, model, path, via=self.shown)
        if target is None:
            return
        if hasattr(type(item), "fields"):
            self._add_serializer(item, target, path)
            return
        if isinstance(item, drf_relations.PrimaryKeyRelatedField):
            key = "pk"
        else:
            key = getattr(item, "slug_field", None) or getattr(item, "lookup_field", "")
        if self._follow(key.replace(".", "__").split("__"), target, path, via=self.shown)[0] is not None:
            raise _UnknownColumns

    def _follow(
        self, names: Sequence[str], model: Any, path: str, *, via: dict[str, set[Any]]
    ) -> tuple[type[Model] | None, str]:
        """Note the columns of an attribute path. Return the model and path that it leads to, if any."""
        is_list = False
        for name in names:
            if is_list and name == "all":
                continue
            if name == "pk":
                self.shown[path].update(model._meta.pk_fields)
                return None, path
            field = _find_plain_field(model, name)
            if not field.is_relation or (field.concrete and name != field.name):
                self.shown[path].add(field)
                return None, path
            self.has_related_rows = True
            near_keys, far_keys = split_keys(field)
            via[path].update(near_keys)
            path = f"{path}__{name}" if path else name
            via[path].update(far_keys)
            model = field.related_model
            is_list = bool(field.one_to_many or field.many_to_many)
            if type(model._default_manager if is_list else model._base_manager) is not Manager:
                raise _UnknownColumns
            for column in model._meta.ordering if is_list else ():
                self.consulted[path].add(_find_plain_field(model, str(column).removeprefix("-")))
        return model, path


def _find_plain_field(model: Any, name: str) -> Any:
    """Return the field or relation that an attribute belongs to, if only Django's code reads it."""
    if name == "pk":
        return model._meta.pk
    for field in model._meta.get_fields():
        is_reverse = isinstance(field, ForeignObjectRel)
        if name == get_accessor(field) or (not is_reverse and name == getattr(field, "attname", None)):
            descriptor = next(vars(cls)[name] for cls in model.__mro__ if name in vars(cls))
            has_model = field.related_model is not None or not field.is_relation
            if has_model and type(descriptor).__module__.startswith("django."):
                return field
    raise _UnknownColumns


def _require_stock(field: Any, methods: Sequence[str]) -> None:
    for name in methods:
        method = getattr(type(field), name, None)
        # A class that is built with `type()` appears to belong to DRF, so only the function can tell.
        function = getattr(method, "fget", None) or getattr(method, "real_func", method)
        if function is not None and not function.__module__.startswith("rest_framework."):
            raise _UnknownColumns


@cache
def find_read_columns(binding: Binding) -> ReadColumns | None:
    """Return the columns that a binding's events depend on, or None if the project's code can read any."""
    # A serializer can also need a row or a context that only a save provides, or contain itself.
    with suppress(Exception):
        return ReadColumns(binding)
    return None


def split_columns(binding: Binding, path: str, columns: set[Any]) -> tuple[set[Any], set[Any]]:
    """Return the columns of the rows at `path` whose change alters an event, and those whose change may."""
    if read := find_read_columns(binding):
        shown = columns & read.shown[path]
        # Another path can lead to the same row, as from an order's lines back to the order.
        return shown, (columns & read.on_any_path) - shown
    names = binding.list_read_attributes(path)
    shown = {column for column in columns if not names.isdisjoint([column.name, column.attname])}
    return shown, columns - shown


def may_change(column: Any, stored: Any, assigned: Any) -> bool:
    """An assigned value can be an expression, or another spelling such as "5" for 5."""
    if hasattr(assigned, "resolve_expression"):
        return True
    return differs(column, stored, assigned) and differs(
        column, column.get_prep_value(stored), column.get_prep_value(assigned)
    )


def differs(column: Any, old: Any, new: Any) -> bool:
    """Return whether two values of a column differ."""
    if isinstance(column, JSONField):
        return repr(old) != repr(new)  # In Python, True equals 1.
    try:
        return bool(old != new)
    except ValueError:  # The comparison of two arrays, such as vectors, has no single result.
        return True
