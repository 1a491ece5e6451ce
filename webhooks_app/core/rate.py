"""Token buckets: how many requests may leave now under a rate, and when the next one may."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from .faults import Fault, number

MIN_PER_SECOND = 0.001
MAX_PER_SECOND = 100_000.0
MAX_BURST = 1_000_000.0

_LIMITS: Mapping[str, tuple[float, float]] = {
    "per_second": (MIN_PER_SECOND, MAX_PER_SECOND),
    "burst": (1.0, MAX_BURST),
}


@dataclass(frozen=True, slots=True)
class Rate:
    """A bucket of ``burst`` tokens that ``per_second`` flow into; a request takes one."""

    per_second: float
    burst: float


def parse_rate(value: object) -> Rate | None:
    """Return the rate that ``{"per_second": n, "burst": n}`` describes; ``None`` is no limit.

    A burst that is left out is what flows in within a second, at least one request.

    Raises ``Fault`` naming the field and its limits.
    """
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise Fault("", 'must be {"per_second": number, "burst": number} or null')
    for name in value:
        if name not in _LIMITS:
            raise Fault(str(name), "unknown field, expected one of per_second, burst")
    if "per_second" not in value:
        raise Fault("per_second", "is required")
    checked = {name: number(name, given, *_LIMITS[name]) for name, given in value.items()}
    return Rate(checked["per_second"], checked.get("burst", max(1.0, checked["per_second"])))


def available(rate: Rate, tokens: float | None, since: datetime | None, now: datetime) -> float:
    """Return the tokens in the bucket at ``now``.

    ``tokens`` were left at ``since``; ``None`` is a full bucket. A clock that went back adds nothing.
    """
    if tokens is None:
        return rate.burst
    seconds = 0.0 if since is None else max(0.0, (now - since).total_seconds())
    return min(rate.burst, tokens + seconds * rate.per_second)


def wait_for_one(rate: Rate, tokens: float) -> float:
    """Return the seconds until a bucket with ``tokens`` holds a whole one, 0 when it does.

    In whole microseconds, the steps of the clock, and one more: who waits so long finds the token.
    """
    if tokens >= 1.0:
        return 0.0
    return (math.ceil((1.0 - tokens) / rate.per_second * 1e6) + 1) / 1e6
