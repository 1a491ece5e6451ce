"""The states of a delivery, and the error codes."""

from dataclasses import dataclass, field
from enum import StrEnum


class State(StrEnum):
    """The state of a delivery. All states except ``PENDING`` are final."""

    PENDING = "pending"
    DELIVERED = "delivered"
    # An attempt failed with an error that is not retried.
    FAILED_PERMANENT = "failed_permanent"
    # The last attempt that the retry schedule or the retry window allows has failed.
    EXHAUSTED = "exhausted"
    # The event's `expires_at`, the policy's `time_to_live` or the retention period left no time for a retry.
    EXPIRED = "expired"
    # The retry window ended while the delivery was held, or Retry-After left no time for another attempt.
    WINDOW_EXCEEDED = "window_exceeded"
    # The delivery cannot be attempted, for example because its endpoint was deleted. Despite the name, this
    # state does not mean that the event was forwarded to a dead-letter endpoint.
    DEAD_LETTERED = "dead_lettered"
    CANCELLED = "cancelled"


PENDING = State.PENDING
DELIVERED = State.DELIVERED
FAILED_PERMANENT = State.FAILED_PERMANENT
EXHAUSTED = State.EXHAUSTED
EXPIRED = State.EXPIRED
WINDOW_EXCEEDED = State.WINDOW_EXCEEDED
DEAD_LETTERED = State.DEAD_LETTERED
CANCELLED = State.CANCELLED

FINAL_STATES: frozenset[State] = frozenset(State) - {PENDING}
# The states of a delivery that finished without success.
UNDELIVERED_STATES: frozenset[State] = FINAL_STATES - {DELIVERED}
# A canceled delivery was stopped on purpose, so it is not a failure.
FAILED_STATES: list[str] = sorted(state.value for state in UNDELIVERED_STATES - {CANCELLED})

# The `last_error` of a canceled delivery that the receiver was never meant to get. It is not a failure.
SUPERSEDED = "superseded"
EVENT_CANCELLED = "event_cancelled"
EVENT_ERASED = "event_erased"
UNSUBSCRIBED = "unsubscribed"
WITHDRAWAL_REASONS = (EVENT_CANCELLED, EVENT_ERASED, SUPERSEDED, UNSUBSCRIBED)

ERRORS: frozenset[str] = frozenset(
    {
        "timeout",
        "dns",
        "tls",
        "connect",
        "reset",
        "redirect",
        "status_4xx",
        "status_410",
        "status_5xx",
        "ssrf_blocked",
        "invalid_url",
        "invalid_response",
        "secret_unavailable",
        "token_unavailable",
        "event_unavailable",
        "endpoint_disabled",
        "endpoint_deleted",
        "payload_too_large",
        "aborted_by_consumer",
        "failed_by_consumer",
        "worker_lost",
        "internal_error",
        "receipt_missing",
        "receipt_mismatch",
        # Broker errors. `unauthorized` and `target_missing` require a configuration change. `refused` means
        # that the broker rejected one event.
        "unauthorized",
        "target_missing",
        "throttled",
        "unavailable",
        "refused",
    }
)


@dataclass(frozen=True, slots=True)
class AttemptResult:
    """The result of one request.

    Attributes:
        error: One of ``ERRORS``. Empty after a 2xx response or a broker's durable acknowledgment.
        detail: A short code such as ``dns_timeout``. It is never a URL or an exception message, because those
            can contain secrets.
        duration_ms: The duration of the request, without `interrupted_ms`.
        headers: The response headers, already truncated to the size limit.
        body: The response body, already truncated to the size limit.
        body_complete: False if the body was truncated or interrupted.
        interrupted_ms: How long the sender was not listening. Unless it is 0, the response time is unknown.
        retry_after_seconds: The delay that the receiver asked for, if it differs from Retry-After.
        withheld_body: The body for which `body` has a placeholder, because it may contain a secret. It only
            decides a challenge, and must never be stored or shown.
    """

    error: str = ""
    http_status: int | None = None
    detail: str = ""
    duration_ms: int = 0
    target_ip: str | None = None
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    body_complete: bool = True
    interrupted_ms: int = 0
    retry_after_seconds: float | None = None
    withheld_body: bytes = field(default=b"", repr=False, compare=False)

    @property
    def ok(self) -> bool:
        """Whether the receiver accepted the event."""
        return self.error == ""

    def header(self, name: str) -> str | None:
        """Return a response header by case-insensitive name, without surrounding whitespace.

        Return None if the header is missing or has conflicting values. RFC 9110 §5.3 allows only list fields
        to be repeated.
        """
        lowercase_name = name.lower()
        values = {value.strip(" \t") for key, value in self.headers if key.lower() == lowercase_name}
        return values.pop() if len(values) == 1 else None
