"""Retry rules: result classification, backoff, Retry-After, and time excluded from the retry window."""

import enum
import hashlib
import math
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from ..chat.errors import CHAT_ERRORS, Effect
from ..errors.brokers import CLOCK_DETAILS
from ..states import AttemptResult
from .policies import PRESETS, Policy

# The response header in which a receiver gives an instruction, followed by the two possible instructions.
CONTROL_HEADER = "webhook-delivery"
ABORT = "abort-message"
DISABLE = "disable"

STATUS_ERRORS = frozenset({"redirect", "status_4xx", "status_410", "status_5xx"})
BLOCKED_URL_ERRORS = frozenset({"ssrf_blocked", "invalid_url"})
# These errors are never retried under any policy.
PERMANENT_ERRORS = frozenset(
    {"event_unavailable", "endpoint_disabled", "endpoint_deleted", "payload_too_large", "refused"}
)
# Faults on the sender's side, which prevent a request or lose its result.
SENDER_FAULTS = frozenset({"secret_unavailable", "worker_lost", "internal_error"})
# These errors do not count toward the endpoint's health, because they do not show that the receiver is
# unhealthy.
INTERNAL_ERRORS = PERMANENT_ERRORS | SENDER_FAULTS
_ERROR_BY_STATUS_CLASS = {2: "", 3: "redirect", 4: "status_4xx", 5: "status_5xx"}


def is_clock_error(error: str, detail: str) -> bool:
    """Return whether a service rejected a request because the worker's clock differs from its own."""
    return error == "unavailable" and detail in CLOCK_DETAILS


def is_sender_fault(error: str, detail: str) -> bool:
    """Return whether an attempt failed because of a fault on the sender's side."""
    return error in SENDER_FAULTS or is_clock_error(error, detail)


def is_internal_error(error: str, detail: str) -> bool:
    """Return whether a failed attempt says nothing about the endpoint's health."""
    return error in INTERNAL_ERRORS or is_clock_error(error, detail)


def get_status_error(status: int) -> str:
    """Return the error code for an HTTP status, or ``""`` for a 2xx status.

    Every 2xx status is a success, and a redirect is a failure (Standard Webhooks, "Delivery success and
    failure"). An interim 1xx status or a status above 599 is an ``invalid_response``.
    """
    if status == 410:
        return "status_410"
    return _ERROR_BY_STATUS_CLASS.get(status // 100, "invalid_response")


class Verdict(enum.Enum):
    """The classification of an attempt's result."""

    SUCCESS = enum.auto()
    RETRY = enum.auto()
    PERMANENT = enum.auto()


def classify_result(result: AttemptResult, policy: Policy) -> Verdict:
    """Classify ``result`` as a success, a retryable failure or a permanent failure.

    An HTTP error status is retried if it is in ``policy.retried``. A blocked address or an invalid URL is
    retried if ``policy.retry_refused`` is set. Timeouts, resets, DNS and TLS errors, and invalid responses
    are retried under every policy. A failure is permanent if the receiver responded with ``abort-message``.

    For a chat service's error, the service's table replaces the list of statuses of a built-in policy.
    """
    if result.ok:
        return Verdict.SUCCESS
    chat_error = CHAT_ERRORS.get(result.detail)
    if result.error in STATUS_ERRORS and not (chat_error and _has_preset_statuses(policy)):
        is_retryable = result.http_status in policy.retried
    elif chat_error:
        is_retryable = chat_error.effect is Effect.RETRY and result.error != "status_410"
    elif result.error in BLOCKED_URL_ERRORS:
        is_retryable = policy.retry_refused
    else:
        is_retryable = result.error not in PERMANENT_ERRORS
    is_retryable = is_retryable and parse_control_header(result, policy) != ABORT
    return Verdict.RETRY if is_retryable else Verdict.PERMANENT


def _has_preset_statuses(policy: Policy) -> bool:
    """Return whether the retried statuses are those of a built-in policy, rather than a user's choice."""
    presets = [PRESETS[policy.name]] if policy.name in PRESETS else PRESETS.values()
    return any(policy.retried == preset.retried for preset in presets)


def parse_control_header(result: AttemptResult, policy: Policy) -> str | None:
    """Return the receiver's instruction from the ``webhook-delivery`` response header.

    ``"abort-message"`` stops retries of this event, and is ignored on a 2xx response. ``"disable"`` disables
    the endpoint. Return None for other values, for an invalid response, or if the policy ignores the header.
    """
    if not policy.honours_control or result.http_status is None or result.error == "invalid_response":
        return None
    instruction = (result.header(CONTROL_HEADER) or "").lower()
    if instruction == DISABLE or (instruction == ABORT and not result.ok):
        return instruction
    return None


MIN_WAIT_SECONDS = 1.0  # Jitter never shortens a delay below this many seconds.
ROUNDING_THRESHOLD_SECONDS = 30.0


def get_retry_delay(policy: Policy, step: int, jitter: float) -> float | None:
    """Return the seconds to wait after the failed attempt at ``step``, or ``None`` after the last attempt.

    ``step`` is 0 for the first attempt. The nominal delay is ``policy.waits[step]``. ``jitter``, in [0, 1),
    selects a delay within ±``policy.jitter`` of the nominal delay. If the nominal delay is 30 seconds or
    more, the result is rounded to whole seconds.

    Jitter never raises a delay above ``policy.max_wait`` or lowers it below one second. These limits do not
    apply to the nominal delay itself.
    """
    if step < 0:
        raise ValueError("step must not be negative")
    if step >= len(policy.waits):
        return None
    nominal = float(policy.waits[step])
    spread = 0.0 if policy.jitter_kind == "none" else policy.jitter
    wait = nominal * (1.0 - spread + 2.0 * spread * jitter)
    if nominal >= ROUNDING_THRESHOLD_SECONDS:
        wait = float(round(wait))
    return max(min(MIN_WAIT_SECONDS, nominal), min(wait, max(policy.max_wait, nominal)))


def backoff(elapsed: float, *, minimum: float, maximum: float) -> float:
    """Return the delay before retrying something that has been failing for ``elapsed`` seconds.

    The delay is half the elapsed time, so it grows exponentially without a counter of attempts.
    """
    return min(max(elapsed / 2, minimum), maximum)


def compute_jitter(policy: Policy, *, delivery: str, step: int, chance: float) -> float:
    """Return the jitter, in [0, 1), for a delivery's retry delay after ``step``.

    The result depends on the policy's ``jitter_kind``:

    - ``random``: The result is ``chance``, a random number that the caller supplies.
    - ``delivery``: The result comes from 53 bits of a SHA-256 of the delivery's ID (``delivery``) and the
      step, so it is uniformly distributed and the same on every machine.
    - ``none``: The result is 0.5, which selects the nominal delay.
    """
    if policy.jitter_kind == "random":
        return chance
    if policy.jitter_kind == "none":
        return 0.5
    return hash_fraction(f"{delivery}:{step}")


def hash_fraction(text: str) -> float:
    """Return a uniformly distributed number in [0, 1) that depends only on the text."""
    digest = hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()
    return (int.from_bytes(digest[:8], "big") >> 11) / 2**53


_DELTA_SECONDS = re.compile("[0-9]+")


def parse_retry_after(value: str | None, now: datetime) -> float | None:
    """Return a Retry-After header as seconds from ``now`` (timezone-aware), or 0 for a time in the past.

    The value must be digits or a date (RFC 9110 §10.2.3), which is in UTC unless it has a known zone. Return
    None if it is missing, invalid or too large for a float. The caller applies the policy's maximum.
    """
    if value is None:
        return None
    text = value.strip(" \t")
    if _DELTA_SECONDS.fullmatch(text):
        seconds = float(text)
        return seconds if math.isfinite(seconds) else None
    try:
        retry_at = parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return max(0.0, (retry_at.replace(tzinfo=retry_at.tzinfo or UTC) - now).total_seconds())


# The start and end of a period that does not count toward the retry window, such as a pause. Both are Unix
# timestamps.
Span = Sequence[float]
MAX_HOLD_SPANS = 20


def add_hold_span(spans: Iterable[Span] | None, begin: datetime, end: datetime) -> list[list[float]]:
    """Return the spans with the period from ``begin`` to ``end`` added, sorted by start time.

    If there are more than ``MAX_HOLD_SPANS``, the two oldest spans are merged, including the gap between
    them. Merging can only extend a retry window, so it never makes a delivery finish early.
    """
    result = sorted([*map(list, spans or ()), [begin.timestamp(), end.timestamp()]])
    while len(result) > MAX_HOLD_SPANS:
        result[:2] = [[result[0][0], max(result[0][1], result[1][1])]]
    return result


def count_held_seconds(spans: Iterable[Span], since: float) -> float:
    """Return the seconds that the spans cover after `since`. Overlapping spans are counted once."""
    total, counted_until = 0.0, since
    for begin, end in sorted(map(tuple, spans)):
        total += max(0.0, end - max(begin, counted_until))
        counted_until = max(counted_until, end)
    return total
