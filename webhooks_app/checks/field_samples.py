"""List the extreme values that a model field permits, so that a check can try them."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, cast
from uuid import UUID

from django.core.validators import MaxLengthValidator, validate_slug, validate_unicode_slug
from django.db import models
from django.db.models.query_utils import DeferredAttribute
from django.utils import timezone

type ModelField = models.Field[Any, Any]

# These two exceed every limit on an argument of `emit()`.
_UNLIMITED_LENGTH: Final = 1_000
_DISTANT: Final = timedelta(days=365_000)

# A value for each type of field whose values are all treated alike.
_TYPICAL_VALUES: Final = (
    (models.IntegerField, "an integer", -(2**63)),
    (models.UUIDField, "a UUID", UUID(int=0)),
    (models.GenericIPAddressField, "an IP address", "2001:db8::1"),
    (models.BooleanField, "a boolean", True),
    (models.FloatField, "a float", 1.5),
    (models.DecimalField, "a Decimal", Decimal(1)),
    (models.DateField, "a date", date.min),
    (models.TimeField, "a time of day", time.min),
    (models.DurationField, "a duration", timedelta()),
    (models.BinaryField, "binary data", b"x"),
    (models.JSONField, "a JSON object", {"key": "value"}),
)


@dataclass(frozen=True, slots=True)
class Sample:
    """A value, and a phrase such as "is blank" that follows the field's name if the value is rejected."""

    value: Any
    description: str


def list_samples(field: ModelField) -> list[Sample]:
    """Return the values of a field's column, apart from None. The list is empty if they are unknown."""
    if isinstance(field, models.ForeignKey):
        # Django's own checks report a relation to an unknown model.
        return [] if isinstance(field.related_model, str) else list_samples(field.target_field)
    if isinstance(field, models.GeneratedField) and field.output_field is not None:
        return list_samples(field.output_field)
    if _has_custom_values(field):
        return []
    if isinstance(field, models.FileField):
        return [Sample(field.attr_class(cast("Any", None), field, "x"), "is a file")]
    if isinstance(field, models.CompositePrimaryKey):
        return [Sample((1,) * len(field.field_names), "is a composite key")]
    return list(_generate_samples(field))


def _has_custom_values(field: ModelField) -> bool:
    """Return whether a field from outside Django can turn its column into objects of another class."""
    if type(field).__module__.startswith("django."):
        return False
    return hasattr(field, "from_db_value") or field.descriptor_class is not DeferredAttribute


def _generate_samples(field: ModelField) -> Iterator[Sample]:
    if isinstance(field, models.CharField | models.TextField | models.FilePathField):
        yield from _generate_texts(field)
    elif isinstance(field, models.DateTimeField):
        yield from _generate_times(timezone.now(), is_automatic=field.auto_now or field.auto_now_add)
    elif field.get_internal_type() == "ArrayField":  # Importing the class requires psycopg.
        yield from _generate_lists(field)
    else:
        for field_class, name, value in _TYPICAL_VALUES:
            if isinstance(field, field_class):
                yield Sample(value, f"is {name}")


def _generate_texts(field: ModelField) -> Iterator[Sample]:
    if field.choices:
        for value, _ in field.flatchoices:
            if value:
                yield Sample(value, f'is "{value}"')
    else:
        yield Sample("x", 'is text such as "x"')
        yield Sample("x" * _get_max_length(field), "is too long")
        if validate_slug not in field.validators:
            yield Sample("é", 'contains a character such as "é"')
            if validate_unicode_slug not in field.validators:
                yield Sample(",", "contains a comma")
    # A field with its own `pre_save()`, such as an automatic slug, can fill itself.
    if field.blank and type(field).pre_save is models.Field.pre_save:
        yield Sample("", "is blank")


def _get_max_length(field: ModelField) -> int:
    limits = [_UNLIMITED_LENGTH]
    # The `max_length` of a TextField applies only to forms.
    if field.max_length and not isinstance(field, models.TextField):
        limits.append(field.max_length)
    for validator in field.validators:
        if isinstance(validator, MaxLengthValidator):
            limits.append(validator.limit_value)
    return min(limit for limit in limits if isinstance(limit, int))


def _generate_times(now: datetime, *, is_automatic: bool) -> Iterator[Sample]:
    yield Sample(now + timedelta(minutes=1), "is a datetime")
    yield Sample(now - _DISTANT, "is in the past")
    if not is_automatic:
        yield Sample(now + _DISTANT, "is far in the future")


def _generate_lists(field: Any) -> Iterator[Sample]:
    yield Sample([1], "is a list")
    yield Sample([1] * (field.size or _UNLIMITED_LENGTH), "has too many items")
    for item in list_samples(field.base_field):
        yield Sample([item.value], f"has an item that {item.description}")
    if field.base_field.null:
        yield Sample([None], "has an empty item")
