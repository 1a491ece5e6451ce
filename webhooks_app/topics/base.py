"""The interface for reading events from broker topics.

To support another broker, subclass `Source` and add its dotted path to the TOPIC_SOURCES setting.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from hashlib import sha256
from typing import ClassVar, Final, Protocol

from ..destinations.broker import Broker, Place
from ..net.sockets import Budget

EARLIEST: Final = "earliest"
LATEST: Final = "latest"
IN_USE: Final = "in_use"
# These errors mean that records cannot be stored. The other errors come from the broker.
DATABASE_ERROR, INTERNAL_ERROR, OUTBOX_FULL = STORAGE_ERRORS = ("database", "internal_error", "outbox_full")
# The maximum number of records per batch, and how many seconds a reader waits for the first record.
MOST_RECORDS: Final = 500
WAIT: Final = 1.0
# A read stops once it has returned this many bytes.
USUAL_READ: Final = 4_000_000
# The initial batch size for brokers that cannot limit a read by its size in bytes.
FIRST_READ: Final = 32
# A record is rejected after this many deliveries without an acknowledgment.
MOST_TRIES: Final = 5


@dataclass(frozen=True, slots=True)
class Record:
    """One record of a topic.

    Attributes:
        id: An ID that stays the same when the record is redelivered.
        attributes: The CloudEvents attributes in binary mode.
        sent_as: The `webhook-id` header, which is used to detect events that this project sent.
        offset: The position to resume after, if the broker needs the consumer to track it.
        fault: The reason why the record could not be read, if any.
    """

    id: str
    body: bytes
    media_type: str = ""
    attributes: Mapping[str, str] = field(default_factory=dict)
    sent_as: str = ""
    partition: str = ""
    offset: str = ""
    fault: str = ""
    # The ID that version 0.2.0 gave the record, if it differs and that version may have stored the record.
    previous_id: str = ""


def record_id(position: str, body: bytes, timestamp: object = "") -> str:
    """Return an ID that stays unique when a producer or a recreated topic reuses an ID or a position."""
    digest = sha256(f"{timestamp}:".encode())
    digest.update(body)
    return f"{position}#{digest.hexdigest()[:24]}"


@dataclass(frozen=True, slots=True)
class Beginning:
    """Where a reader starts.

    Attributes:
        start: `earliest` or `latest`. It applies to partitions without a stored position.
        positions: The offset of the last stored record in each partition.
        since: When the subscription was created.
    """

    start: str
    positions: Mapping[str, str]
    since: datetime


def next_most(most: int, records: Collection[Record]) -> int:
    """Return the next batch size: half of `most` if the records were large, and up to double otherwise."""
    is_small = sum(len(record.body) for record in records) < USUAL_READ
    return min(2 * most, MOST_RECORDS) if is_small else max(1, most // 2)


class TopicError(Exception):
    """The topic cannot be read. `code` gives the reason, such as `target_missing` or `in_use`."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Reader(Protocol):
    """A connected consumer of one topic.

    A reader can also have an attribute `has_competitor`, which `lag()` updates. While it is true, reading
    continues and the subscription shows the error `in_use`. Likewise, `partial_error` can hold the reason why
    only some partitions are being read.
    """

    def within(self, budget: Budget) -> None:
        """Set the time and size limits for the next operation."""

    def read(self) -> list[Record]:
        """Return up to MOST_RECORDS records in order, or an empty list after WAIT seconds without any."""

    def acknowledge(self) -> None:
        """Acknowledge all records that have been read."""

    def lag(self) -> int | None:
        """Return the number of unprocessed records, or None if the broker does not report it."""

    def close(self) -> None:
        """Close the connection immediately."""


class Source:
    """A type of broker whose topics can be read. Each process has one instance."""

    # The destination that defines the URL schemes and classifies errors.
    broker: ClassVar[Broker]
    # The allowed query parameters.
    options: ClassVar[Collection[str]] = ()
    # The maximum number of bytes that one operation can receive.
    most_read: ClassVar[int] = 32_000_000

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Validate the URL's path and query, and the start position. Raises InvalidValue."""

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> Reader:
        """Connect within the budget and return a reader.

        Raises TopicError, an exception from the client library, or a network error.
        """
        raise NotImplementedError

    def remove(self, place: Place, budget: Budget) -> None:
        """Remove what `open()` created on the broker. This is called after the subscription is deleted."""
