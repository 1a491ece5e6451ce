"""An index of an event's values by path, which payload filters read."""

import re
from bisect import bisect_left
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

_DECIMAL: Final = re.compile(r"-?[0-9]{1,100}(?:\.[0-9]{1,100})?(?:[eE][+-]?[0-9]{1,4})?")
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]{5,18}(?:Z|[+-][\d:]{2,5})", re.ASCII)


def to_number(value: object) -> Decimal | None:
    """Return the value of a number or a numeric string, which is how Django serializes a Decimal."""
    if isinstance(value, str):
        return Decimal(value) if _DECIMAL.fullmatch(value) else None
    return Decimal(repr(value)) if isinstance(value, int | float) and not isinstance(value, bool) else None


def to_timestamp(value: object) -> datetime | None:
    """Return the time in an ISO 8601 string that ends with `Z` or an offset."""
    if not isinstance(value, str) or not _TIMESTAMP.fullmatch(value):
        return None
    try:
        return datetime.fromisoformat(value)
    except ValueError:
        return None


def to_key(value: object) -> object:
    """Return a set member for a scalar. Unlike in Python, `true` differs from `1`."""
    return (value,) if isinstance(value, bool) else value


class Values:
    """All values at one path. A list contributes each of its items.

    Each property is computed once, so a large event is not scanned again for every condition and endpoint.
    """

    def __init__(self, found: list[Any]) -> None:
        self.exists = bool(found)
        self._items: list[Any] = []
        self._children: dict[str, Values] = {}
        pending = list(found)
        while pending:
            if isinstance(item := pending.pop(), list):
                pending += item
            else:
                self._items.append(item)

    def find(self, path: tuple[str, ...]) -> "Values":
        """Return the values at a path below this one."""
        values = self
        for name in path:
            if name not in values._children:
                values._children[name] = Values(values._fields.get(name, []))
            values = values._children[name]
        return values

    @cached_property
    def _fields(self) -> dict[str, list[Any]]:
        fields: dict[str, list[Any]] = {}
        for item in self._items:
            for key, value in item.items() if isinstance(item, dict) else ():
                # As in payload rules, a path also matches a key that contains the dots itself.
                name, dot, remainder = key.partition(".")
                fields.setdefault(name, []).append({remainder: value} if dot else value)
        return fields

    @cached_property
    def scalars(self) -> set[object]:
        """The `to_key()` of each value that is not an object."""
        return {to_key(item) for item in self._items if not isinstance(item, dict)}

    @cached_property
    def numbers(self) -> list[Decimal]:
        """The numbers and numeric strings in ascending order."""
        return sorted(number for item in self.scalars if (number := to_number(item)) is not None)

    @cached_property
    def timestamps(self) -> list[datetime]:
        """The times that have a zone, in ascending order."""
        return sorted(filter(None, map(to_timestamp, self.scalars)))

    @cached_property
    def strings(self) -> list[str]:
        """The strings in ascending order."""
        return sorted(item for item in self.scalars if isinstance(item, str))

    def has_prefix(self, prefix: str) -> bool:
        """Return whether any string starts with `prefix`."""
        index = bisect_left(self.strings, prefix)
        return index < len(self.strings) and self.strings[index].startswith(prefix)
