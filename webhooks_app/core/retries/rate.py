"""Token bucket calculations for rate limits."""

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from numbers import Real

from ..validation import InvalidValue, check_number

MIN_PER_SECOND = 0.001
MAX_PER_SECOND = 100_000.0
MAX_BURST = 1_000_000.0
# A round has the tokens of this time, but less than the burst, so that a late worker wastes none.
ROUND_SECONDS = 2.5
MAX_ROUND_SHARE = 0.8

_LIMITS: Mapping[str, tuple[float, float]] = {
    "per_second": (MIN_PER_SECOND, MAX_PER_SECOND),
    "burst": (1.0, MAX_BURST),
}


@dataclass(frozen=True, slots=True)
class Rate:
    """A bucket that holds ``burst`` tokens and refills at ``per_second``. Each request uses one token."""

    per_second: float
    burst: float


def parse_rate(value: object) -> Rate | None:
    """Parse ``{"per_second": n, "burst": n}``. None means no limit.

    ``burst`` defaults to ``per_second``, with a minimum of 1. An invalid field raises ``InvalidValue``.
    """
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise InvalidValue("", 'must be {"per_second": number, "burst": number} or null')
    for name in value:
        if name not in _LIMITS:
            raise InvalidValue(str(name), "unknown field, expected one of per_second, burst")
    if "per_second" not in value:
        raise InvalidValue("per_second", "is required")
    checked = {name: check_number(name, item, *_LIMITS[name]) for name, item in value.items()}
    return Rate(checked["per_second"], checked.get("burst", max(1.0, checked["per_second"])))


def parse_rate_columns(value: object) -> Rate | None:
    """Like ``parse_rate()``, but also accept the values of decimal and nullable database columns.

    A ``burst`` of None is the default, and a ``per_second`` of None means that there is no rate.
    """
    if not isinstance(value, Mapping):
        return parse_rate(value)
    if value.keys() <= _LIMITS.keys() and "per_second" in value and value["per_second"] is None:
        return None
    fields = {name: _convert_number(item) for name, item in value.items()}
    if fields.get("burst") is None:
        fields.pop("burst", None)
    return parse_rate(fields)


def _convert_number(value: object) -> object:
    """Convert a number such as a Decimal to a float, and return any other value unchanged."""
    if isinstance(value, Decimal | Real) and not isinstance(value, int):
        with suppress(ValueError, OverflowError):
            return float(value)
    return value


def clamp_rate(per_second: float | None, burst: float | None) -> Rate | None:
    """Return the valid rate that is nearest to these stored numbers, or None if there is no rate.

    A rate of zero, below zero or NaN becomes the lowest rate, so that a mistake cannot lift a limit.
    """
    if per_second is None:
        return None
    per_second = min(per_second, MAX_PER_SECOND) if per_second >= MIN_PER_SECOND else MIN_PER_SECOND
    if burst is None:
        burst = per_second
    return Rate(per_second, min(max(1.0, burst), MAX_BURST))


def count_tokens(rate: Rate, tokens: float | None, since: datetime | None, now: datetime) -> float:
    """Return the number of tokens in the bucket at ``now``.

    ``tokens`` is the count at ``since``, or None for a full bucket. No tokens are added if the clock has
    moved backward.
    """
    if tokens is None:
        return rate.burst
    seconds = 0.0 if since is None else max(0.0, (now - since).total_seconds())
    return min(rate.burst, tokens + seconds * rate.per_second)


def seconds_until_token(rate: Rate, tokens: float) -> float:
    """Return the seconds until a whole token is available, or 0 if one is available now.

    The result is rounded up to whole microseconds, and one more microsecond is added, so that rounding
    errors never make the wait too short.
    """
    if tokens >= 1.0:
        return 0.0
    return (math.ceil((1.0 - tokens) / rate.per_second * 1e6) + 1) / 1e6


def seconds_until_round(rate: Rate, tokens: float) -> float:
    """Return the seconds until a bucket has enough tokens to divide among the endpoints that wait for it."""
    round_tokens = max(1.0, min(rate.per_second * ROUND_SECONDS, rate.burst * MAX_ROUND_SHARE))
    return seconds_until_token(rate, tokens - round_tokens + 1.0)
