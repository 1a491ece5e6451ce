"""A datetime field for the outbox, whose times are also read and written with raw SQL."""

from datetime import UTC, datetime
from typing import Any

from django.db import models


class UTCDateTimeField(models.DateTimeField):
    """A DateTimeField that MySQL stores in UTC, even if the database has a TIME_ZONE option."""

    def deconstruct(self) -> Any:
        """Appear as a DateTimeField in migrations, because the column is the same."""
        name, _, args, kwargs = super().deconstruct()
        return name, "django.db.models.DateTimeField", args, kwargs

    def get_db_prep_value(self, value: Any, connection: Any, prepared: bool = False) -> Any:
        """Convert a datetime to a query parameter."""
        value = value if prepared else self.get_prep_value(value)
        if connection.vendor == "mysql" and isinstance(value, datetime):
            return str(value.astimezone(UTC).replace(tzinfo=None))
        return super().get_db_prep_value(value, connection, prepared=True)

    def get_db_converters(self, connection: Any) -> list[Any]:
        """Return the functions that convert a value from the database."""
        return [_replace_time_zone] if connection.vendor == "mysql" else []


def _replace_time_zone(value: datetime | None, *_: Any) -> datetime | None:
    return None if value is None else value.replace(tzinfo=UTC)
