"""The input and output types that all destinations share."""

from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from ..core.batches import Membership
from ..core.formats import Content
from ..core.states import AttemptResult
from ..db.pooling import release_connections
from ..net.request import Request


@dataclass(frozen=True, slots=True)
class BlockingCall:
    """A blocking call that needs a thread.

    `owner` names the group that the call counts toward, usually the tenant or partner that owns the endpoint.
    Each group can use only a share of the threads, so that one group's slow calls cannot block all other
    calls.
    """

    owner: str
    work: Callable[[], Any]

    def __call__(self) -> Any:
        """Run the call."""
        return self.work()


# A generator that yields HTTP requests or blocking calls and receives their results, without doing I/O
# itself. An event loop can run thousands of these generators in one thread. `run_steps()` runs a single
# generator in the calling thread.
type Steps[T] = Generator[Request | BlockingCall, Any, T]


def run_steps[T](steps: Steps[T], post: Callable[[Request], AttemptResult]) -> T:
    """Run a generator to completion with a blocking transport, and return its result."""
    try:
        step = next(steps)
        while True:
            try:
                release_connections()
                result = step() if callable(step) else post(step)
            except Exception as error:  # The generator decides how to handle the exception.
                step = steps.throw(error)
            else:
                step = steps.send(result)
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
        key: The ordering key. Brokers put events with the same key in the same partition or group.
        unique: The deduplication ID for brokers. If it is empty, the event ID is used.
        is_ordered: Whether the delivery belongs to an ordering group.
        is_array: The content is an array of events, and `event_id` is the ID of that batch.
        is_test: The event is a test or an example, which an HTTP request says in a header.
        challenge: The value of the header `webhook-challenge`, if the request verifies an HTTP endpoint.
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
    is_ordered: bool = False
    is_array: bool = False
    is_test: bool = False
    challenge: str = ""


@dataclass(slots=True)
class SentRequest:
    """The result of one request, with a record of what was signed.

    Attributes:
        signature: The value of `webhook-signature`, and a `name: value` line for each other signature header.
        body_sha256: The raw SHA-256 digest of the request body.
        summary: The details that are needed to show an HTTP request's headers later. See
            `core.http.request_summary`.
        traceparent: The span of the request, if it was traced.
        membership: The event's place in the request, if the body was an array.
    """

    result: AttemptResult
    signature: str = ""
    body_sha256: bytes | None = None
    summary: str | None = None
    traceparent: str | None = None
    membership: Membership | None = None
