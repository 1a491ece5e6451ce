"""Rules for HTTP endpoints that receive several events per request, as a JSON array.

The events of a request are called members. Each member keeps its own delivery and attempts.

One member may cause a failure of the whole request. A failed batch is therefore split into halves that are
retried separately, and only an event that was sent alone can fail permanently because of a response.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID

from .formats import Content
from .formats.cloudevents import STRUCTURED
from .ids import EVENT_ID
from .retries.policies import Policy
from .retries.retry import BLOCKED_URL_ERRORS
from .states import AttemptResult
from .validation import InvalidValue

MAX_EVENTS: Final = 1_000
MAX_SECONDS: Final = 300
DEFAULT_SECONDS: Final = 5
# The maximum size of a request body. A larger event is sent alone.
MAX_ARRAY_BYTES: Final = 1_000_000
# The formats whose body is a JSON object that contains the event's ID.
BATCH_FORMATS: Final = ("envelope", "cloudevents")
CLOUDEVENTS_BATCH: Final = "application/cloudevents-batch+json"
# The failures of a receiver that is down. With these errors, no request has reached it.
OUTAGE_ERRORS: Final = BLOCKED_URL_ERRORS | {"dns", "connect", "tls", "token_unavailable"}
# 401 rejects the credentials. The last four are Cloudflare's statuses for a server that it cannot reach.
OUTAGE_STATUSES: Final = frozenset({401, 502, 503, 521, 522, 523, 530})
# After this many consecutive failures, such a failure no longer halves a batch.
OUTAGE_FAILURES: Final = 20
# A proxy also gives 502 or 503 if a batch overloads its server. The next failed batches therefore each
# retry one event alone, whose success makes halving continue. The number exceeds an endpoint's concurrent
# batches, so that their failures cannot skip the whole range.
OUTAGE_SAMPLES: Final = 10


class BatchOptions(NamedTuple):
    """An endpoint's `batch` field."""

    max_events: int
    max_seconds: int


class Membership(NamedTuple):
    """An event's place in a request. `id` is the request's `webhook-id`, and `position` starts at 0."""

    id: UUID
    size: int
    position: int

    def get_half(self) -> UUID:
        """Return a key that the members of the same half share."""
        return UUID(int=self.id.int ^ (self.position >= self.size // 2))


def clean_batch(value: object) -> dict[str, int] | None:
    """Validate an endpoint's `batch` field and fill in its default, or raise InvalidValue."""
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise InvalidValue("batch", 'must be {"max_events": integer, "max_seconds": integer} or null')
    for name in value:
        if name not in BatchOptions._fields:
            raise InvalidValue(f"batch/{name}", "unknown field, expected max_events or max_seconds")
    if "max_events" not in value:
        raise InvalidValue("batch/max_events", "is required")
    return {
        "max_events": _check_range("max_events", value["max_events"], 1, MAX_EVENTS),
        "max_seconds": _check_range("max_seconds", value.get("max_seconds", DEFAULT_SECONDS), 0, MAX_SECONDS),
    }


def _check_range(name: str, value: object, minimum: int, maximum: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not minimum <= value <= maximum:
        raise InvalidValue(f"batch/{name}", f"must be an integer from {minimum} to {maximum}")
    return value


def read_batch(value: object) -> dict[str, int] | None:
    """Return a stored `batch` value. An invalid value means that the endpoint does not batch."""
    try:
        return clean_batch(value)
    except InvalidValue:
        return None


def read_batch_options(value: object) -> BatchOptions | None:
    """Return a stored `batch` value as options."""
    batch = read_batch(value)
    return None if batch is None else BatchOptions(**batch)


def count_fitting(contents: Sequence[Content]) -> int:
    """Return how many of the first bodies fit into one request. The first always does."""
    total_bytes = len(b"[")
    for count, content in enumerate(contents):
        total_bytes += len(content.body) + len(b",")
        if count and (total_bytes > MAX_ARRAY_BYTES or content.media_type != contents[0].media_type):
            return count
    return len(contents)


def join_contents(contents: Sequence[Content]) -> Content:
    """Return the JSON array of these bodies. Only a dead letter has headers, and it is sent alone."""
    first = contents[0]
    media_type = CLOUDEVENTS_BATCH if first.media_type == STRUCTURED else first.media_type
    return Content(b"[%b]" % b",".join([content.body for content in contents]), media_type, first.headers)


def compute_batch_id(endpoint_id: str, event_ids: Iterable[str]) -> UUID:
    """Return the ID of a request, which is the same only if the endpoint and the members are."""
    return UUID(bytes=hashlib.sha256(" ".join([endpoint_id, *event_ids]).encode()).digest()[:16])


def list_received_events(body: Any) -> list[tuple[str, Any]] | None:
    """Return the events in a parsed body, each with its key for deduplication, or None if one has no ID.

    A single event is treated as an array of one. The ID of a CloudEvent is unique only within its source.
    """
    events = []
    for event in body if isinstance(body, list) else [body]:
        event_id = event.get("id") if isinstance(event, dict) else None
        if not isinstance(event_id, str) or not event_id:
            return None
        key = event_id
        if "specversion" in event or not EVENT_ID.fullmatch(event_id):
            key = hashlib.sha256(json.dumps([event.get("source"), event_id]).encode()).hexdigest()
        events.append((key, event))
    return events


def choose_retry_part(
    membership: Membership, result: AttemptResult, *, is_fifo: bool, consecutive_failures: int
) -> UUID | None:
    """Return the part of a failed batch that a member is retried with, or None if the batch stays whole.

    More requests do not help a receiver that is down. A FIFO endpoint's batch is halved regardless, which
    adds only a few requests, because only the first batch is retried.
    """
    if is_fifo or not may_be_down(result) or consecutive_failures < OUTAGE_FAILURES:
        return membership.get_half()
    if consecutive_failures < OUTAGE_FAILURES + OUTAGE_SAMPLES and membership.position == 0:
        return membership.id
    return None


def may_be_down(result: AttemptResult) -> bool:
    """Return whether a failure is typical of a receiver that is down, whichever event it is sent."""
    return result.error in OUTAGE_ERRORS or result.http_status in OUTAGE_STATUSES


def align_jitter(policy: Policy, *, step: int, failed_at: float, phase: float) -> float:
    """Return the jitter with which the retries of an endpoint become due together, and can share requests.

    The range of a jittered delay contains exactly one point of a grid that is as wide as that range.
    `phase`, in [0, 1), shifts the grid, so that the retries of different endpoints are still spread out.
    """
    width_seconds = 2 * policy.jitter * policy.waits[step] if step < len(policy.waits) else 0
    return (phase - failed_at / width_seconds) % 1 if width_seconds else phase
