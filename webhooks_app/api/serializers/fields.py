"""Serializer fields that reject type coercion, and a serializer that rejects unknown fields.

DRF's fields convert similar values, such as "1" to 1. The fields in this module reject a value of the wrong
type instead. They also check sizes first and stop after `MAX_ERRORS` errors, so an invalid request costs no
more than a valid one.

Some rules are checked later by the *action*, which is the function in `webhooks_app.actions` that the view
calls with the validated values.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from itertools import islice
from typing import Any, ClassVar, Final

from django.utils import timezone
from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...core.events.envelope import format_timestamp
from ...core.text.times import parse_time
from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ..exceptions import MAX_ERRORS, flatten_errors
from ..pagination import DEFAULT_LIMIT, MAX_CURSOR_LENGTH, MAX_LIMIT

_DIGITS: Final = re.compile(r"-?[0-9]+")
_OUT_OF_RANGE: Final = 10**9
_FIELDS_THAT_ACCEPT_AGES: Final = ("since", "until")


class _ExactTypeMixin:
    """A mixin that accepts only the types in `accepted_types`, without conversion."""

    accepted_types: ClassVar[tuple[type, ...]]

    def to_internal_value(self, data: Any) -> Any:
        """Validate the value's type."""
        # `bool` is a subclass of `int`, so a numeric field must reject booleans explicitly.
        if not isinstance(data, self.accepted_types) or (
            isinstance(data, bool) and bool not in self.accepted_types
        ):
            self.fail("invalid")  # type: ignore[attr-defined]
        return data


class Boolean(_ExactTypeMixin, serializers.BooleanField):
    """A JSON boolean."""

    accepted_types = (bool,)
    default_error_messages: ClassVar = {"invalid": "Must be true or false."}


class Integer(_ExactTypeMixin, serializers.IntegerField):
    """A JSON integer. Booleans, strings and floats such as 1.0 are rejected."""

    accepted_types = (int,)
    default_error_messages: ClassVar = {"invalid": "Must be a whole number."}


class Number(_ExactTypeMixin, serializers.FloatField):
    """A JSON number. The action that receives it validates its range."""

    accepted_types = (int, float)
    default_error_messages: ClassVar = {"invalid": "Must be a number."}


@extend_schema_field({"type": "object", "additionalProperties": {}})
class Object(_ExactTypeMixin, serializers.JSONField):
    """Any JSON object."""

    accepted_types = (dict,)
    default_error_messages: ClassVar = {"invalid": "Must be a JSON object."}


@extend_schema_field({"type": "object", "additionalProperties": {"type": "string"}})
class StringMap(Object):
    """A JSON object with string values. The action that receives it validates its size and values."""


@extend_schema_field({"type": "object", "additionalProperties": {"type": "integer"}})
class IntegerMap(Object):
    """A JSON object with integer values. The action that receives it validates its keys and values."""


class Text(serializers.CharField):
    """A string without NUL or lone surrogates, trimmed unless `trim_whitespace` is False.

    This field does not enforce `pattern`, which only appears in the OpenAPI document. The action that
    receives the string validates it.
    """

    default_error_messages: ClassVar = {"invalid": "Must be a string."}

    def __init__(self, *, pattern: str = "", **options: Any) -> None:
        super().__init__(**options)
        self.pattern = pattern

    def to_internal_value(self, data: Any) -> Any:
        """Validate and trim the string."""
        if not isinstance(data, str):
            self.fail("invalid")
        if self.trim_whitespace:
            data = trim(data)
            if not data and not self.allow_blank:
                self.fail("blank")
        # Check the length first, because DRF's validators scan every character.
        if self.max_length is not None and len(data) > self.max_length:
            self.fail("max_length", max_length=self.max_length)
        return data


class ExactText(Text):
    """A string that is never trimmed, such as a tenant ID: "acme " and "acme" can be two tenants."""

    def __init__(self, **options: Any) -> None:
        super().__init__(trim_whitespace=False, **options)


class Choice(serializers.ChoiceField):
    """A string from a fixed set of choices."""

    default_error_messages: ClassVar = {"invalid_choice": "Must be one of {known}."}

    def to_internal_value(self, data: Any) -> Any:
        """Validate and trim the choice."""
        if not isinstance(data, str) or trim(data) not in self.choices:
            self.fail("invalid_choice", known=", ".join(self.choices))
        return trim(data)


class Timestamp(serializers.DateTimeField):
    """A time with a zone, returned in UTC with milliseconds.

    Fields named `since` or `until` also accept an age such as `7d`. Elsewhere, as in `expires_at`,
    it would be unclear whether an age points to the past or the future.
    """

    default_error_messages: ClassVar = {"invalid": "Must be a time with zone, such as 2026-10-01T12:00:00Z."}

    def to_internal_value(self, value: Any) -> Any:
        """Parse the timestamp and convert it to UTC."""
        if not isinstance(value, str):
            self.fail("invalid")
        try:
            return parse_time(
                value, now=timezone.now() if self.field_name in _FIELDS_THAT_ACCEPT_AGES else None
            )
        except InvalidValue as error:
            raise serializers.ValidationError(f"{error.message[0].upper()}{error.message[1:]}.") from None

    def to_representation(self, value: datetime) -> str:
        """Format the timestamp as in event envelopes."""
        return format_timestamp(value)


class Array(serializers.ListField):
    """A JSON array with a maximum length. `example` appears in the error for a value of another type."""

    default_error_messages: ClassVar = {"not_a_list": "Must be a list{example}."}

    def __init__(
        self, *, child: serializers.Field, max_length: int, example: str = "", **options: Any
    ) -> None:
        super().__init__(child=child, max_length=max_length, **options)
        self.example = example

    def to_internal_value(self, data: Any) -> list[Any]:
        """Validate the items, stopping after `MAX_ERRORS` errors."""
        if not isinstance(data, list):
            self.fail("not_a_list", example=self.example and f" such as {self.example}")
        if len(data) > self.max_length:
            self.fail("max_length", max_length=self.max_length)
        values, errors, error_count = [], {}, 0
        for index, entry in enumerate(data):
            try:
                values.append(self.child.run_validation(entry))
            except serializers.ValidationError as error:
                errors[index] = error.detail
                error_count += sum(1 for _ in flatten_errors(error.detail))
                if error_count >= MAX_ERRORS:
                    break
        if errors:
            raise serializers.ValidationError(errors)
        return values


class QueryInteger(serializers.IntegerField):
    """An integer in a query parameter."""

    default_error_messages: ClassVar = {"invalid": "Must be a whole number."}

    def to_internal_value(self, data: Any) -> int:
        """Parse the integer."""
        data = trim(data)
        if not _DIGITS.fullmatch(data):
            self.fail("invalid")
        if len(data) < 10:
            return int(data)
        # A longer number may be too long for `int()`. Substitute a value that the range validators reject.
        return -_OUT_OF_RANGE if data.startswith("-") else _OUT_OF_RANGE


class TextOrNull(serializers.CharField):
    """A read-only string that is rendered as null when it is empty."""

    def __init__(self, **options: Any) -> None:
        super().__init__(read_only=True, allow_null=True, **options)

    def to_representation(self, value: Any) -> str | None:
        """Return the string, or None if it is empty."""
        return str(value) or None


class StrictSerializer(serializers.Serializer):
    """A serializer that rejects undeclared fields.

    Attributes:
        required_fields: The required fields. None means every field without a default.
        unknown_field_hints: Error messages for fields that are valid elsewhere but not in this serializer.
        schema_keywords: Object-level JSON Schema keywords for the OpenAPI document.
    """

    default_error_messages: ClassVar = {"invalid": "Must be a JSON object."}
    required_fields: ClassVar[tuple[str, ...] | None] = None
    unknown_field_hints: ClassVar[Mapping[str, str]] = {}
    schema_keywords: ClassVar[Mapping[str, Any]] = {"additionalProperties": False}

    def get_fields(self) -> dict[str, Any]:
        """Return the fields, making those not in `required_fields` optional."""
        fields: dict[str, Any] = super().get_fields()
        for name, field in fields.items():
            field.required = field.required and (self.required_fields is None or name in self.required_fields)
        return fields

    def to_internal_value(self, data: Any) -> Any:
        """Validate the object, reporting invalid and unknown fields together."""
        unknown_names = (
            islice(self._find_unknown_fields(data), MAX_ERRORS) if isinstance(data, Mapping) else ()
        )
        unknown_field_errors = {name: [self._describe_unknown_field(name)] for name in unknown_names}
        try:
            values: dict[str, Any] = super().to_internal_value(data)
        except serializers.ValidationError as error:
            raise serializers.ValidationError({**error.detail, **unknown_field_errors}) from None
        if unknown_field_errors:
            raise serializers.ValidationError(unknown_field_errors)
        return values

    def _find_unknown_fields(self, names: Iterable[str]) -> Iterator[str]:
        known = {name for name, field in self.fields.items() if not field.read_only}
        return (name for name in names if name not in known)

    def _describe_unknown_field(self, name: str) -> str:
        known = ", ".join(self.fields) or "none"
        return self.unknown_field_hints.get(name) or f"Unknown field. Known fields: {known}."


class ObjectOrFalse(serializers.Field):
    """An object that `object_serializer` validates, or `false` to disable the feature."""

    default_error_messages: ClassVar = dict.fromkeys(("invalid", "null"), "Must be a JSON object or false.")

    def __init__(self, object_serializer: type[StrictSerializer], **options: Any) -> None:
        super().__init__(**options)
        self.object_serializer = object_serializer

    def to_internal_value(self, data: Any) -> Any:
        """Return the validated object or False."""
        if data is False:
            return False
        if not isinstance(data, Mapping):
            self.fail("invalid")
        serializer = self.object_serializer(data=data)
        serializer.is_valid(raise_exception=True)
        return dict(serializer.validated_data)


class Nothing(StrictSerializer):
    """An empty object, or no body at all."""


class PageQuery(StrictSerializer):
    """The query parameters common to all lists. Validated filters are keyed by ORM lookup.

    Each filter's `source` is an ORM lookup, so a view can pass the validated filters to `filter()`.
    """

    required_fields = ()
    limit = QueryInteger(
        default=DEFAULT_LIMIT, min_value=1, max_value=MAX_LIMIT, help_text="Results per page."
    )
    cursor = Text(max_length=MAX_CURSOR_LENGTH, help_text="The `next_cursor` of the previous page.")


class TimeQuery(PageQuery):
    """The query parameters of a list that can be filtered by time."""

    time_column: ClassVar[str] = "created_at"
    # Text that is appended to the description of `since`.
    time_note: ClassVar[str] = ""

    def get_fields(self) -> dict[str, Any]:
        """Add the `since` and `until` fields."""
        column = self.time_column
        since_help = f"Only results whose `{column}` is this time or later.{self.time_note}"
        until_help = f"Only results whose `{column}` is before this time."
        return {
            **super().get_fields(),
            "since": Timestamp(source=f"{column}__gte", required=False, help_text=since_help),
            "until": Timestamp(source=f"{column}__lt", required=False, help_text=until_help),
        }

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Require `until` to be later than `since`."""
        since, until = (attrs.get(f"{self.time_column}__{lookup}") for lookup in ("gte", "lt"))
        if since is not None and until is not None and until <= since:
            raise serializers.ValidationError({"until": ["Must be later than since."]})
        return attrs
