"""Fields whose stored values can be compressed. See `core.compression` for the format.

A value that cannot be decoded is loaded as it is stored, so that it fails no query.
"""

from typing import Any

from django.db import models

from ..core.compression import UndecodableError, decode_body, decode_headers


class BodyField(models.BinaryField):
    """An event's envelope. Code that uses the value calls `decode_body()` on it, to get a clear error."""

    def deconstruct(self) -> Any:
        """Appear as a BinaryField in migrations, because the column is the same."""
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.BinaryField", args, kwargs

    def from_db_value(self, value: bytes | memoryview | None, *_: object) -> bytes | None:
        """Decode a value from the database."""
        if value is None:
            return None
        try:
            return decode_body(value)
        except UndecodableError:
            return bytes(value)


class HeadersField(models.JSONField):
    """A response's headers, as a list of names and values."""

    def deconstruct(self) -> Any:
        """Appear as a JSONField in migrations, because the column is the same."""
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.JSONField", args, kwargs

    def from_db_value(self, value: Any, expression: Any, connection: Any) -> Any:
        """Decode a value from the database."""
        return decode_headers(super().from_db_value(value, expression, connection))
