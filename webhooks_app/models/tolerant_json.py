"""Tolerate manually edited JSON columns, so that one malformed row does not break a whole list."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, ClassVar, Self

from django.db import models


class TolerantJsonModel(models.Model):
    """A model that normalizes its JSON fields when it is loaded.

    `normalizers` maps each field name to a function that converts a stored value to the expected structure.
    `malformed_fields` lists the fields of a loaded instance whose values had to be changed.
    """

    normalizers: ClassVar[Mapping[str, Callable[[Any], Any]]] = {}
    malformed_fields: Collection[str] = ()

    class Meta:
        abstract = True

    @classmethod
    def from_db(cls, *args: Any, **kwargs: Any) -> Self:
        """Create an instance from a database row and normalize its JSON fields."""
        row = super().from_db(*args, **kwargs)
        loaded_values = row.__dict__
        normalized = {
            name: normalize(loaded_values[name])
            for name, normalize in cls.normalizers.items()
            if name in loaded_values
        }
        row.malformed_fields = [name for name, value in normalized.items() if value != loaded_values[name]]
        loaded_values.update(normalized)
        return row
