"""A compact record of the parts of an HTTP request that cannot be reconstructed later.

The summary `1766665406 PUT X-Team Authorization` holds the signed timestamp, the method and the names of two
custom headers. A summary never contains the value of a custom header. If the request was marked as a test,
the names include `webhook-test`, which no custom header can have. The same applies to `webhook-challenge`.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from .headers import CHALLENGE, TEST

# This character precedes the trace context. It is unambiguous because header names cannot contain it.
_TRACE_PREFIX: Final = "="


class RequestSummary(NamedTuple):
    """The signed timestamp, the method, the names of the custom headers and the trace context."""

    timestamp: int
    method: str
    header_names: tuple[str, ...] = ()
    traceparent: str | None = None
    is_test: bool = False
    is_challenge: bool = False


def format_summary(timestamp: int, method: str, header_names: Iterable[str], traceparent: str | None) -> str:
    """Return the text to store with an attempt."""
    text = " ".join((str(timestamp), method, *header_names))
    return f"{text} {_TRACE_PREFIX}{traceparent}" if traceparent else text


def parse_summary(text: str | None) -> RequestSummary | None:
    """Return the summary in a stored text, or None if there is no valid one."""
    fields, _, traceparent = (text or "").partition(_TRACE_PREFIX)
    try:
        timestamp, method, *header_names = fields.split()
        custom_names = tuple(name for name in header_names if name not in (TEST, CHALLENGE))
        return RequestSummary(
            int(timestamp),
            method,
            custom_names,
            traceparent or None,
            TEST in header_names,
            CHALLENGE in header_names,
        )
    except ValueError:
        return None
