"""Get a new instance of a stored row."""

from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from django.db import connections, models
from django.db.models import Manager, Model, QuerySet

from ..db.routers import read_from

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


def load_row(model: type[Model], pk: Any, using: str, *, lock: bool = False) -> Model | None:
    """Read a row. Return None if it does not exist."""
    if lock:
        lock_row(model, pk, using)
    with read_from(using):  # A manager can make further queries, for example to find a subclass.
        # A project's base manager can hide rows.
        for rows in (model._base_manager.using(using), QuerySet(model, using=using)):
            for instance in rows.filter(pk=pk).order_by():
                return instance
    return None


def lock_row(model: type[Model], pk: Any, using: str) -> None:
    """On PostgreSQL, take the lock that an update of the row takes. It does not block foreign key checks."""
    if connections[using].features.has_select_for_no_key_update:
        rows: QuerySet[Model] = QuerySet(model, using=using).filter(pk=pk).order_by()
        list(rows.select_for_update(no_key=True).values_list("pk"))


def build_row(model: type[Model], written: Mapping[str, Any], using: str) -> Model | None:
    """Return what `load_row()` would return after a full save of `written`, or None if that is uncertain.

    This avoids a query, which would make a plain save about 50% more expensive.
    """
    fields = model._meta.concrete_fields
    if type(model._base_manager) is not Manager or not all(
        field.attname in written and _is_stored_unchanged(field, written[field.attname], using)
        for field in fields
    ):
        return None
    names = [field.attname for field in fields]
    with read_from(using):  # The model's `__init__()` can follow a relation.
        return model.from_db(using, names, [written[name] for name in names])


def _is_stored_unchanged(field: Any, value: Any, using: str) -> bool:
    while type(field) in (models.ForeignKey, models.OneToOneField):
        field = field.target_field
    if value is None:
        return type(field) in _STORED_TYPES
    if type(value) is not _STORED_TYPES.get(type(field)):
        return False
    if isinstance(value, Decimal):
        return bool(value.as_tuple().exponent == -field.decimal_places)
    if isinstance(value, datetime):
        return bool(value.tzinfo == connections[using].timezone)
    return True
