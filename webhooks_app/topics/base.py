"""What the systems have in common whose topics can be read.

To add one, write a file with a subclass of `Source`, and name it in `kinds`.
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
# Records that are read, and written, at once; and for how many seconds a reader waits for the first.
MOST_RECORDS: Final = 500
WAIT: Final = 1.0
# Bytes after which a read ends.
USUAL_READ: Final = 4_000_000
# Records that the first read asks for, where it cannot say how many bytes it wants.
FIRST_READ: Final = 32
# A record that has ended as many readings is refused.
MOST_TRIES: Final = 5


@dataclass(frozen=True, slots=True)
class Record:
    """One record of a topic.

    `id` is the same whenever it is read again. `attributes` are those of a CloudEvent that stand beside its
    data. `sent_as` is the id of the webhook, if one of ours wrote the record. `offset` is what to go on
    behind, in a system that asks for it. `fault` says why it could not be read.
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
    """Where to begin: behind the positions, by partition; without any at the `start` of the subscription.

    `since` is when that was made.
    """

    start: str
    positions: Mapping[str, str]
    since: datetime


def next_most(most: int, records: Collection[Record]) -> int:
    """Return how many records to ask for after these: large ones come in smaller numbers."""
    is_light = sum(len(each.body) for each in records) < USUAL_READ
    return min(2 * most, MOST_RECORDS) if is_light else max(1, most // 2)


class TopicError(Exception):
    """The topic cannot be read; `code` says why: `target_missing`, `in_use`."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Reader(Protocol):
    """Open connections that read one topic.

    A reader can also have an attribute `has_competitor`, which `lag()` updates. While it is true, reading
    continues and the subscription shows the error `in_use`.
    """

    def within(self, budget: Budget) -> None:
        """Bound what is asked next."""

    def read(self) -> list[Record]:
        """Return the next records in their order, at most MOST_RECORDS; none when none came within WAIT."""

    def acknowledge(self) -> None:
        """Tell the system that all that was read need not be read again."""

    def lag(self) -> int | None:
        """Return how many records wait; None: the system does not say."""

    def close(self) -> None:
        """Close the connection at once."""


class Source:
    """A kind of system. One instance serves the process."""

    # Whose URLs and errors it shares.
    broker: ClassVar[Broker]
    # What may stand in the URL's query.
    options: ClassVar[Collection[str]] = ()
    # Bytes that one read may take.
    most_read: ClassVar[int] = 32_000_000

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Refuse a URL that names no topic, and a start that there is not. Raises Fault."""

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> Reader:
        """Connect within the budget.

        Raises TopicError, what the broker's library does, and errors of the network.
        """
        raise NotImplementedError

    def remove(self, place: Place, budget: Budget) -> None:
        """Remove what `open()` created on the broker. This is called after the subscription is deleted."""
