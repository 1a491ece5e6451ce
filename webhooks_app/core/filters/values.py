"""An index of an event's values by path, which payload filters read."""

import re
from bisect import bisect_left
from datetime import datetime
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

from ..text.times import parse_written_time

_DECIMAL: Final = re.compile(r"-?[0-9]{1,100}(?:\.[0-9]{1,100})?(?:[eE][+-]?[0-9]{1,4})?")
# Numbers as people write them: 1,000.50, 1.000,50, 1 000, 12,5 or .5. A lone comma before three digits
# separates thousands.
_WRITTEN_NUMBER: Final = re.compile(
    r" *(?P<whole>-?(?:[1-9][0-9]{0,2}(?P<mark>[,_' \u00a0\u202f]|\.(?=[0-9.]+,))[0-9]{3}"
    r"(?:(?P=mark)[0-9]{3}){0,30}|[0-9]{1,100}|(?=\.[0-9])))"
    r"(?:(?!(?P=mark))[.,](?P<fraction>[0-9]{0,100}))? *"
)
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]{5,18}(?:Z|[+-][\d:]{2,5})", re.ASCII)
_ISO_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
# A quick test that excludes most other text: a time contains a year and is not a plain number.
_MAYBE_TIME: Final = re.compile(
    r"\d{4}[-/]\d\d?[-/]\d|\d{8}T\d|.{0,30}?[A-Za-z]{3}[ /].{0,25}?\d{4}", re.ASCII
)
_HAS_CLOCK: Final = re.compile(r":|\d[Tt_]\d")


def to_number(value: object) -> Decimal | None:
    """Return a number or a numeric string as a Decimal, or None for other values.

    Numeric strings count as numbers because Django serializes a Decimal as a string.
    """
    if not isinstance(value, str):
        return (
            Decimal(repr(value)) if isinstance(value, int | float) and not isinstance(value, bool) else None
        )
    if _DECIMAL.fullmatch(value):
        return Decimal(value)
    if (match := _WRITTEN_NUMBER.fullmatch(value)) is None:
        return None
    whole = match["whole"].replace(match["mark"], "") if match["mark"] else match["whole"]
    return Decimal(f"{whole}.{match['fraction'] or ''}")


def to_timestamp(value: object) -> datetime | None:
    """Return the time in a string, in any spelling that `parse_time()` reads. It can be naive."""
    if not isinstance(value, str):
        return None
    try:
        if _TIMESTAMP.fullmatch(value):
            return datetime.fromisoformat(value)
    except ValueError:
        return None
    return parse_written_time(value) if _MAYBE_TIME.match(value) else None


def is_date(text: str) -> bool:
    """Return whether the text is a date without a time of day."""
    return not _HAS_CLOCK.search(text) and to_timestamp(text) is not None


def to_sortable(text: str) -> str:
    """Return a date or a time in ISO 8601 form, which sorts correctly as text. Other text is unchanged."""
    if _ISO_DATE.match(text) or (timestamp := to_timestamp(text)) is None:
        return text
    return timestamp.isoformat() if _HAS_CLOCK.search(text) else timestamp.date().isoformat()


def to_key(value: object) -> object:
    """Return the form in which a scalar is stored in a set.

    Booleans are wrapped in a tuple, because `True` equals `1` in Python but must not match it in a filter.
    """
    return (value,) if isinstance(value, bool) else value


class Values:
    """All values that an event has at one path. If a value is a list, each of its items counts as a value.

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

    def find(self, path: tuple[str, ...]) -> Values:
        """Return the values at a path below this one."""
        values = self
        for name in path:
            if name not in values._children:
                values._children[name] = Values(values._fields.get(name, []))
            values = values._children[name]
        return values

    @cached_property
    def _fields(self) -> dict[str, list[Any]]:
        """The values of each field of the objects at this path."""
        fields: dict[str, list[Any]] = {}
        for item in self._items:
            for key, value in item.items() if isinstance(item, dict) else ():
                # A key such as "a.b" is indexed like the nested object {"a": {"b": ...}}, so the path `a.b`
                # matches either form. The `payload` module treats dotted keys in the same way.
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
    def timestamps(self) -> tuple[list[datetime], list[datetime]]:
        """The times that have a zone and the times that have none, each in ascending order."""
        aware: list[datetime] = []
        naive: list[datetime] = []
        for timestamp in filter(None, map(to_timestamp, self.scalars)):
            (aware if timestamp.tzinfo else naive).append(timestamp)
        return sorted(aware), sorted(naive)

    @cached_property
    def clock_times(self) -> list[datetime]:
        """All times without their zones, in ascending order."""
        aware, naive = self.timestamps
        return sorted([*naive, *(timestamp.replace(tzinfo=None) for timestamp in aware)])

    @cached_property
    def strings(self) -> list[str]:
        """The strings in ascending order."""
        return sorted(item for item in self.scalars if isinstance(item, str))

    @cached_property
    def sortable_strings(self) -> list[str]:
        """The `to_sortable()` of each string, in ascending order."""
        return sorted(to_sortable(item) for item in self.scalars if isinstance(item, str))

    @property
    def items(self) -> list[Any]:
        """The values in the order in which the event has them."""
        return self._items[::-1]

    def has_prefix(self, prefix: str) -> bool:
        """Return whether any string starts with `prefix`."""
        index = bisect_left(self.strings, prefix)
        return index < len(self.strings) and self.strings[index].startswith(prefix)
