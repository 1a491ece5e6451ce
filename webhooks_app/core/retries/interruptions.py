"""Keep the time during which the sender was not listening out of a receiver's results."""

from dataclasses import replace
from typing import Final

from ..states import AttemptResult

# The detail of an `internal_error` for a request that an interruption of the sender broke.
INTERRUPTION_DETAIL: Final = "worker_stalled"
_REQUEST_TIMEOUT: Final = 408
# An interruption explains a failure only if it took this share of the attempt. A busy worker can be
# interrupted briefly during every long request, and a receiver that hangs would then never count as failing.
MIN_INTERRUPTION_SHARE: Final = 0.25


def discount_interruption(
    result: AttemptResult, interrupted_seconds: float, *, was_delayed: bool, timeout: float
) -> AttemptResult:
    """Return the result to record for a request during which the sender was interrupted.

    Args:
        was_delayed: The interruption began before the request had been sent completely. Otherwise, the
            receiver had all of its time, and the sender must have read what arrived before it reports a
            timeout.
        timeout: The request's timeout, in seconds.
    """
    if not interrupted_seconds:
        return result
    interrupted_ms = round(interrupted_seconds * 1000)
    duration_ms = max(0, result.duration_ms - interrupted_ms)
    if (
        was_delayed
        and interrupted_ms >= MIN_INTERRUPTION_SHARE * result.duration_ms
        and may_follow_from_delay(result)
    ):
        return AttemptResult(
            error="internal_error",
            detail=INTERRUPTION_DETAIL,
            duration_ms=duration_ms,
            target_ip=result.target_ip,
            interrupted_ms=interrupted_ms,
        )
    if result.error == "timeout":
        return replace(result, duration_ms=min(result.duration_ms, round(timeout * 1000)))
    return replace(result, duration_ms=duration_ms, interrupted_ms=interrupted_ms)


def may_follow_from_delay(result: AttemptResult) -> bool:
    """Return whether the request timed out, or the receiver may have stopped waiting for it."""
    if result.ok or result.http_status is not None:
        return result.http_status == _REQUEST_TIMEOUT
    return (
        result.error in ("timeout", "reset", "unavailable")
        or result.detail in ("closed", "reset")
        or result.detail.endswith("timeout")
    )
