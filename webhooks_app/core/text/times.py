"""The parser for times in API requests, forms and command options."""

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo

from ..validation import InvalidValue
from .texts import translatable
from .trimming import trim

_MAX_LENGTH: Final = 100
_FLAGS: Final = re.ASCII | re.IGNORECASE
_UNITS: Final = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days", "w": "weeks"}
_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")

# Units are case-sensitive, because "1M" could mean a month.
_AGE_PATTERN: Final = re.compile(r"([0-9]{1,6})([smhdw])")
# Nearly all machine-written times have this form, which the standard library parses much faster.
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{1,9})?(?:Z|[-+]\d\d:[0-5]\d)", re.ASCII)
_CLOCK: Final = r"(?P<clock>\d\d?:\d\d?(?::\d\d?)?|(?:\d\d){1,3})(?:[.,](?P<fraction>\d+))?(?P<zone>.*)"
_MONTH: Final = f"(?P<month>{'|'.join(_MONTHS)})"
_WEEKDAY: Final = r"(?:(?:mon|tue|wed|thu|fri|sat|sun),? +)?"
_DATE_FIRST_PATTERNS: Final = tuple(
    rf"{date}(?:(?:[T_]| +){_CLOCK})?"
    for date in (
        r"(?P<year>\d{4})[-/](?P<month>\d\d?)[-/](?P<day>\d\d?)",
        r"(?P<iso>\d{8}|\d{4}-?W\d\d(?:-?\d)?)",  # ISO 8601 basic format and week dates
        rf"{_WEEKDAY}(?P<day>\d\d?) {_MONTH} (?P<year>\d{{4}})",  # HTTP and email headers
        rf"{_WEEKDAY}{_MONTH} (?P<day>\d\d?),? (?P<year>\d{{4}})",  # JavaScript's Date.toString()
    )
)
# The empty `fraction` group lets `_parse_local_time()` read the same groups for every format.
_CTIME: Final = rf"{_WEEKDAY}{_MONTH} +(?P<day>\d\d?) (?P<clock>\d\d:\d\d:\d\d)(?P<fraction>)"
_FORMATS: Final = tuple(
    re.compile(pattern, _FLAGS)
    for pattern in (
        *_DATE_FIRST_PATTERNS,
        rf"(?P<day>\d\d)/{_MONTH}/(?P<year>\d{{4}}):{_CLOCK}",  # Web server access logs
        rf"{_CTIME} (?P<year>\d{{4}})(?P<zone>.*)",  # Git
        rf"{_CTIME}(?P<zone> +\S+) (?P<year>\d{{4}})",  # The date command
    )
)
# A space stands for "+", because that is how a query string decodes an unencoded plus sign.
# Go, Java and JavaScript append the name of the zone, which adds nothing to the offset.
_OFFSET: Final = re.compile(
    r" *(?:UTC|GMT)?(?P<sign>[-+ \u2212])(?P<hours>\d\d|\d(?!\d))"
    r"(?::?(?P<minutes>[0-5]\d)(?::?(?P<seconds>[0-5]\d))?)?"
    r"(?: [A-Z]{3,5}| \([^()]+\)|(?<=\d{4}) [-+](?P=hours)(?P=minutes)?|\[[\w/+-]+\])?",
    _FLAGS,
)
_UTC_SUFFIX: Final = re.compile(r" *(?:Z|UTC?|GMT)(?:\[[\w/+-]+\])?", _FLAGS)
_ZONE_NAME: Final = re.compile(r" +([A-Z]+(?:/[\w+-]+){1,2})", _FLAGS)
_ABBREVIATION: Final = re.compile(r" *[A-Z]{3,5}", _FLAGS)


def parse_time(text: str, *, now: datetime | None = None, default_zone: tzinfo | None = None) -> datetime:
    """Parse a time and return it in UTC.

    Args:
        text: A time as ISO 8601, PostgreSQL, HTTP headers or common programming languages write it.
        now: If given, an age such as `30m` or `7d` is accepted and subtracted from this time.
        default_zone: The zone of a date or time that has none. Pass it only where the user can see
            which zone applies, as in a form. Without it, such input is rejected as ambiguous.

    Raises:
        InvalidValue: The text is invalid or ambiguous. The message names the cause, and the path is empty.
    """
    text = trim(text)
    try:
        if _RFC_3339.fullmatch(text):
            return datetime.fromisoformat(text).astimezone(UTC)
        if now is not None and (age := _AGE_PATTERN.fullmatch(text)):
            return now.astimezone(UTC) - timedelta(**{_UNITS[age[2]]: int(age[1])})
        for pattern in _FORMATS if len(text) <= _MAX_LENGTH else ():
            match = pattern.fullmatch(text)
            if match and (zone := _parse_zone(match["zone"], default_zone)):
                return _to_utc(_parse_local_time(match.groupdict("")), zone)
    except InvalidValue:
        raise
    except ValueError, OverflowError:
        raise InvalidValue("", translatable("has a date, time or offset that is out of range")) from None
    if now is None:
        raise InvalidValue("", translatable("must be a time such as 2026-10-01T12:00:00Z"))
    raise InvalidValue(
        "", translatable("must be a time such as 2026-10-01T12:00:00Z, or an age such as 30m, 12h or 7d")
    )


def parse_written_time(text: str) -> datetime | None:
    """Return a time in the zone in which it is written, or as a naive datetime if it has no zone.

    The spellings are those of `parse_time()`. Return None for other text.
    """
    text = trim(text)
    with suppress(InvalidValue, ValueError, OverflowError):
        for pattern in _FORMATS if len(text) <= _MAX_LENGTH else ():
            match = pattern.fullmatch(text)
            if match and (zone := _parse_zone(match["zone"], UTC)):
                return _parse_local_time(match.groupdict("")).replace(tzinfo=zone if match["zone"] else None)
    return None


def is_age(text: str) -> bool:
    """Return whether the text is an age such as `7d`, whose meaning depends on the current time."""
    return _AGE_PATTERN.fullmatch(trim(text)) is not None


def _parse_local_time(parts: dict[str, str]) -> datetime:
    if "iso" in parts:
        date = parts["iso"].upper()
    else:
        month = parts["month"].lower()
        date = f"{parts['year']}-{_MONTHS.index(month) + 1 if month in _MONTHS else month:0>2}"
        date += f"-{parts['day']:0>2}"
    clock = "".join(part.zfill(2) for part in parts["clock"].split(":"))
    if parts["fraction"] and len(clock) < len("HHMMSS"):
        raise InvalidValue("", translatable("must separate hours, minutes and seconds with colons"))
    return datetime.fromisoformat(f"{date}T{clock:0<6}.{parts['fraction'] or 0}")


def _parse_zone(text: str | None, default: tzinfo | None) -> tzinfo | None:
    """Return the zone that follows a time, or None if the text does not look like a zone."""
    if not text:
        if default is None:
            raise InvalidValue(
                "", translatable("has no time zone; add Z or an offset, as in 2026-10-01T12:00:00+01:00")
            )
        return default
    if _UTC_SUFFIX.fullmatch(text):
        return UTC
    if match := _OFFSET.fullmatch(text):
        # A space stands for "+" only in a query string. Input with a default zone comes from a form, which
        # preserves plus signs, so "10 15" is not a time with an offset there.
        if match["sign"] == " " and default is not None:
            return None
        offset = timedelta(**{unit: int(match[unit] or 0) for unit in ("hours", "minutes", "seconds")})
        return timezone(offset if match["sign"] in "+ " else -offset)
    if match := _ZONE_NAME.fullmatch(text):
        try:
            return ZoneInfo(match[1])
        except KeyError, OSError:
            raise InvalidValue(
                "", translatable("has an unknown time zone; use Z or an offset such as +01:00")
            ) from None
    if _ABBREVIATION.fullmatch(text):
        raise InvalidValue(
            "", translatable("has an ambiguous time zone abbreviation; use Z or an offset such as +01:00")
        )
    return None


def _to_utc(local: datetime, zone: tzinfo) -> datetime:
    aware = local.replace(tzinfo=zone)
    if aware.utcoffset() != aware.replace(fold=1).utcoffset():
        raise InvalidValue(
            "", translatable("is skipped or repeated by daylight saving time; use an offset such as +01:00")
        )
    return aware.astimezone(UTC)
