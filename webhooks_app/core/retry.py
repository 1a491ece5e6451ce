"""Whether a failed attempt is repeated, and when.

In this order: what a result means, the waits of the schedule, the receiver's Retry-After, and the time on
hold that does not count.
"""

import enum
import hashlib
import math
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta

from .policies import Policy
from .states import AttemptResult

CONTROL_HEADER = "webhook-delivery"
ABORT = "abort-message"
DISABLE = "disable"

STATUS_ERRORS = frozenset({"redirect", "status_4xx", "status_410", "status_5xx"})
REFUSED = frozenset({"ssrf_blocked", "invalid_url"})
# Nothing a repetition could change, whatever the policy.
HOPELESS = frozenset(
    {"event_unavailable", "endpoint_disabled", "endpoint_deleted", "payload_too_large", "refused"}
)
# Faults on our side, which say nothing about the receiver.
OURS = HOPELESS | {"secret_unavailable", "worker_lost"}
_ERROR_OF_CLASS = {2: "", 3: "redirect", 4: "status_4xx", 5: "status_5xx"}


def error_of(status: int) -> str:
    """Return the error code for an HTTP status, ``""`` for a 2xx.

    Any 2xx is success, 3xx is failure and never followed (Standard Webhooks, "Delivery success and
    failure"). A 1xx is not final and anything over 599 no HTTP status: both are ``invalid_response``.
    """
    if status == 410:
        return "status_410"
    return _ERROR_OF_CLASS.get(status // 100, "invalid_response")


class Verdict(enum.Enum):
    """The three things a result can mean for its delivery."""

    SUCCESS = enum.auto()
    RETRY = enum.auto()
    PERMANENT = enum.auto()


def verdict(result: AttemptResult, policy: Policy) -> Verdict:
    """Judge ``result`` by ``policy``.

    Statuses follow ``policy.retried``, refused addresses ``policy.retry_refused``, and an abort of the
    consumer is final. Everything without a proper HTTP reply (timeouts, resets, DNS, TLS, an invalid
    response) is tried again under every policy.
    """
    if result.ok:
        return Verdict.SUCCESS
    if result.error in STATUS_ERRORS:
        again = result.http_status in policy.retried
    elif result.error in REFUSED:
        again = policy.retry_refused
    else:
        again = result.error not in HOPELESS
    again = again and control_of(result, policy) != ABORT
    return Verdict.RETRY if again else Verdict.PERMANENT


def control_of(result: AttemptResult, policy: Policy) -> str | None:
    """Return what the consumer asks for in the reply header ``webhook-delivery``.

    ``"abort-message"``: no further attempt for this event; ``"disable"``: no further event. ``None`` when
    the policy does not honour the header, the reply was no proper one, or it says anything else. On a 2xx
    only ``disable`` is returned: the message was taken, there is nothing to abort.
    """
    if not policy.honours_control or result.http_status is None or result.error == "invalid_response":
        return None
    asked = (result.header(CONTROL_HEADER) or "").lower()
    if asked == DISABLE or (asked == ABORT and not result.ok):
        return asked
    return None


MIN_WAIT = 1.0  # seconds; jitter never shortens a wait below it
WHOLE_SECONDS_FROM = 30.0


def next_wait(policy: Policy, step: int, jitter: float) -> float | None:
    """Return the seconds to wait after the failed attempt at ``step``, or ``None`` after the last one.

    ``step`` counts from 0 (the first attempt); ``jitter`` lies in [0, 1). The wait is spread evenly over
    ±``policy.jitter`` and rounded to whole seconds from 30 s on. Jitter lengthens no wait beyond
    ``policy.max_wait`` and shortens none below one second; a nominal wait outside of these is kept.
    """
    if step < 0:
        raise ValueError("step must not be negative")
    if step >= len(policy.waits):
        return None
    nominal = float(policy.waits[step])
    spread = 0.0 if policy.jitter_kind == "none" else policy.jitter
    wait = nominal * (1.0 - spread + 2.0 * spread * jitter)
    if nominal >= WHOLE_SECONDS_FROM:
        wait = float(round(wait))
    return max(min(MIN_WAIT, nominal), min(wait, max(policy.max_wait, nominal)))


def backoff(elapsed: float, *, minimum: float, maximum: float) -> float:
    """Return the delay before retrying something that has been failing for ``elapsed`` seconds.

    The delay is half the elapsed time, so it grows exponentially without a counter of attempts.
    """
    return min(max(elapsed / 2, minimum), maximum)


def jitter_of(policy: Policy, *, delivery: str, step: int, chance: float) -> float:
    """Return the jitter in [0, 1) for the wait after ``step`` of a delivery.

    ``chance`` in [0, 1) where the policy's jitter is random. Where it is fixed per delivery the same id and
    step always give the same jitter, on every machine, spread evenly (53 bits of SHA-256). 0.5, the nominal
    wait, where there is none.
    """
    if policy.jitter_kind == "random":
        return chance
    if policy.jitter_kind == "none":
        return 0.5
    digest = hashlib.sha256(f"{delivery}:{step}".encode("utf-8", "surrogatepass")).digest()
    return (int.from_bytes(digest[:8], "big") >> 11) / 2**53


_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_MONTH = rf"(?P<month>{'|'.join(_MONTHS)})"
_DAY = "(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)"
_LONG_DAY = "(?:Monday|Tuesday|Wednesday|Thursday|Friday|Saturday|Sunday)"
_TIME = "(?P<hour>[01][0-9]|2[0-3]):(?P<minute>[0-5][0-9]):(?P<second>[0-5][0-9]|60)"
# IMF-fixdate, rfc850-date, asctime-date: RFC 9110 §5.6.7, case-sensitive, ASCII digits only.
_HTTP_DATES = tuple(
    re.compile(form)
    for form in (
        rf"{_DAY}, (?P<day>[0-9]{{2}}) {_MONTH} (?P<year>[0-9]{{4}}) {_TIME} GMT",
        rf"{_LONG_DAY}, (?P<day>[0-9]{{2}})-{_MONTH}-(?P<year>[0-9]{{2}}) {_TIME} GMT",
        rf"{_DAY} {_MONTH} (?P<day>[0-9]{{2}}| [0-9]) {_TIME} (?P<year>[0-9]{{4}})",
    )
)
_DELTA_SECONDS = re.compile("[0-9]+")


def parse_retry_after(value: str | None, now: datetime) -> float | None:
    """Return the seconds from ``now`` that a Retry-After header asks for, 0 for a moment in the past.

    Takes digits and the three HTTP dates (RFC 9110 §10.2.3). ``None`` when there is no header or it is
    nonsense: a sign, fraction, list, other zone, impossible date, or a number no float can hold. Not
    capped: that is the policy's business. ``now`` is aware.
    """
    if value is None:
        return None
    text = value.strip(" \t")
    if _DELTA_SECONDS.fullmatch(text):
        seconds = float(text)
        return seconds if math.isfinite(seconds) else None
    moment = _http_date(text, now)
    return None if moment is None else max(0.0, (moment - now).total_seconds())


def _http_date(text: str, now: datetime) -> datetime | None:
    found = next((match for form in _HTTP_DATES if (match := form.fullmatch(text))), None)
    if found is None:
        return None
    month = _MONTHS.index(found["month"]) + 1
    day, hour, minute, second = (int(found[part]) for part in ("day", "hour", "minute", "second"))
    year = int(found["year"])
    if len(found["year"]) == 2:
        year = _full_year(year, (month, day, hour, minute, second), now.astimezone(UTC))
    try:
        # A leap second (60) is no datetime of its own.
        return datetime(year, month, day, hour, minute, tzinfo=UTC) + timedelta(seconds=second)
    except (ValueError, OverflowError):
        return None


def _full_year(two_digits: int, rest: tuple[int, ...], now: datetime) -> int:
    """Return the latest such year that is not over 50 years ahead of ``now`` (RFC 9110 §5.6.7)."""
    horizon = (now.year + 50, *now.timetuple()[1:6])
    century = now.year - now.year % 100
    years = (century + 100 + two_digits, century + two_digits, century - 100 + two_digits)
    return next(year for year in years if (year, *rest) <= horizon)


# From and to, in seconds since 1970.
Span = Sequence[float]
MOST = 20


def with_span(spans: Iterable[Span] | None, begin: datetime, end: datetime) -> list[list[float]]:
    """Return the spans and one more, the latest last.

    Of too many the two oldest become one with what lies between: nothing is given up too early for it.
    """
    found = sorted([*map(list, spans or ()), [begin.timestamp(), end.timestamp()]])
    while len(found) > MOST:
        found[:2] = [[found[0][0], max(found[0][1], found[1][1])]]
    return found


def held_since(spans: Iterable[Span], moment: float) -> float:
    """Return how many seconds after `moment` were held; what several spans cover counts once."""
    total, upto = 0.0, moment
    for begin, end in sorted(map(tuple, spans)):
        total += max(0.0, end - max(begin, upto))
        upto = max(upto, end)
    return total
