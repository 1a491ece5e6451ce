"""Decide whether an instance shows its stored row, and read the row if it does not."""

import functools
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from django.db import connections, models
from django.db.models import Model, QuerySet
from django.utils.functional import cached_property

_PREFETCH_CACHE: Final = "_prefetched_objects_cache"
# The Python type that each field class stores unchanged. Subclasses are excluded, because they can convert
# values.
_STORED_TYPES: Final[Mapping[type, type]] = {
    field_class: value_type
    for value_type, field_classes in {
        str: (models.CharField, models.TextField, models.EmailField, models.SlugField, models.URLField),
        int: (
            *(models.AutoField, models.BigAutoField, models.SmallAutoField),
            *(models.IntegerField, models.BigIntegerField, models.SmallIntegerField),
            *(models.PositiveIntegerField, models.PositiveBigIntegerField, models.PositiveSmallIntegerField),
        ),
        bool: (models.BooleanField,),
        float: (models.FloatField,),
        Decimal: (models.DecimalField,),
        UUID: (models.UUIDField,),
        date: (models.DateField,),
        datetime: (models.DateTimeField,),
        time: (models.TimeField,),
        timedelta: (models.DurationField,),
    }.items()
    for field_class in field_classes
}


def load_row(
    model: type[Model], pk: Any, using: str, attributes: Mapping[str, Any], *, lock: bool = False
) -> Model | None:
    """Read a row and set `attributes` on it. Return None if the row does not exist."""
    if lock:
        lock_row(model, pk, using)
    # A project's base manager can hide rows.
    for rows in (model._base_manager.using(using), QuerySet(model, using=using)):
        for instance in rows.filter(pk=pk).order_by():
            vars(instance).update(attributes)
            return instance
    return None


def lock_row(model: type[Model], pk: Any, using: str) -> None:
    """On PostgreSQL, take the lock that an update of the row takes. It does not block foreign key checks."""
    if connections[using].features.has_select_for_no_key_update:
        rows: QuerySet[Model] = QuerySet(model, using=using).filter(pk=pk).order_by()
        list(rows.select_for_update(no_key=True).values_list("pk"))


def shows_stored_row(instance: Model, using: str) -> bool:
    """Return whether an instance that was just saved in full has the values that its row has."""
    values = vars(instance)
    return all(
        field.attname in values and _is_stored_unchanged(field, values[field.attname], using)
        for field in instance._meta.concrete_fields
    ) and not any(
        name == _PREFETCH_CACHE
        or isinstance(_get_class_attribute(instance, name), cached_property | functools.cached_property)
        for name in values.keys() - _get_field_attributes(type(instance))
    )


def _is_stored_unchanged(field: Any, value: Any, using: str) -> bool:
    while type(field) in (models.ForeignKey, models.OneToOneField):
        field = field.target_field
    if type(field) in (models.FileField, models.ImageField):
        return getattr(value, "name", value) is not None  # None is stored as an empty name.
    if type(field) is models.JSONField:
        return field.encoder is None and field.decoder is None and _is_plain_json(value)
    if value is None:
        return type(field) in _STORED_TYPES
    if type(value) is not _STORED_TYPES.get(type(field)):
        return False
    if isinstance(value, Decimal):
        return bool(value.as_tuple().exponent == -field.decimal_places)
    if isinstance(value, datetime):
        return bool(value.tzinfo == connections[using].timezone)
    return True


def _is_plain_json(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_plain_json(item) for key, item in value.items())
    if type(value) is list:
        return all(map(_is_plain_json, value))
    return value is None or type(value) in (str, int, float, bool)


def get_custom_attributes(instance: Model | None) -> dict[str, Any]:
    """Return the attributes that the project set on an instance, which are neither fields nor caches."""
    if instance is None:
        return {}
    values = vars(instance)
    return {
        name: values[name]
        for name in values.keys() - _get_field_attributes(type(instance))
        if name != _PREFETCH_CACHE and not hasattr(_get_class_attribute(instance, name), "__get__")
    }


@functools.cache
def _get_field_attributes(model: Any) -> frozenset[str]:
    return frozenset({"_state", *(field.attname for field in model._meta.concrete_fields)})


def _get_class_attribute(instance: Model, name: str) -> object:
    """Look up `name` on the instance's class without invoking descriptors."""
    return next((vars(cls)[name] for cls in type(instance).__mro__ if name in vars(cls)), None)
