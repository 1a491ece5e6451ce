"""The input and output types that all destinations share."""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from ..core.formats import Content
from ..core.states import AttemptResult
from ..net.request import Request

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class BlockingCall:
    """A blocking call that needs a thread. `owner` identifies whose share of the threads it uses."""

    owner: str
    work: Callable[[], Any]

    def __call__(self) -> Any:
        """Run the call."""
        return self.work()


# A generator that yields requests and receives their results, without doing I/O itself. An event loop can run
# thousands of them in one thread, or each can run in its own thread.
Steps: TypeAlias = Generator[Request | BlockingCall, Any, T]


def run_steps(steps: Steps[T], post: Callable[[Request], AttemptResult]) -> T:
    """Run a generator to completion with a blocking transport, and return its result."""
    try:
        request = next(steps)
        while True:
            try:
                result = request() if callable(request) else post(request)
            except Exception as error:  # The generator decides how to handle the exception.
                request = steps.throw(error)
            else:
                request = steps.send(result)
    except StopIteration as end:
        value: T = end.value
        return value


@dataclass(slots=True)
class Message:
    """One event for one endpoint, ready to send.

    Attributes:
        attempt_id: The public ID of the attempt, `att_…`.
        number: The attempt number, starting at 1.
        timestamp: The Unix time at which the message is sent.
        traceparent: The trace context of the attempt's span, if any.
        key: Brokers put events with the same key in the same partition or group.
        unique: The deduplication ID for brokers.
    """

    event_id: str
    event_type: str
    content: Content
    attempt_id: str
    number: int
    timestamp: int
    traceparent: str | None = None
    key: str = ""
    unique: str = ""


@dataclass(slots=True)
class SentRequest:
    """The result of one request, with a record of what was signed.

    Attributes:
        signature: The value of `webhook-signature`, and a `name: value` line for each other signature header.
        body_sha256: The raw SHA-256 digest of the request body.
        summary: The `core.request_summary` of an HTTP request.
        traceparent: The span of the request, if it was traced.
    """

    result: AttemptResult
    signature: str = ""
    body_sha256: bytes | None = None
    summary: str | None = None
    traceparent: str | None = None
