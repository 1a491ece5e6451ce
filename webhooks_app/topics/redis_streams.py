"""Redis Streams: `rediss://host:6380/orders`, in which `orders` is the stream.

A consumer group of our own keeps the position, and shows it to the server's tools. It has one consumer,
whichever worker that is, so that the next worker first gets what the last one has not acknowledged.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from redis.exceptions import ResponseError

from ..core.faults import Fault
from ..destinations.broker import Place
from ..destinations.redis_streams import RedisConnection
from ..destinations.redis_streams import RedisStreams as Destination
from ..net.sockets import Budget
from .base import EARLIEST, FIRST_READ, MOST_TRIES, WAIT, Beginning, Record, Source, next_most

CONSUMER: Final = "webhooks"
_UNACKNOWLEDGED, _NEW = "0", ">"
_ATTRIBUTE: Final = "ce_"

Entry = tuple[bytes, Sequence[bytes] | None]


class RedisStreams(Source):
    """Reads streams."""

    broker = Destination()
    options = ("db",)

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Refuse what names no stream, or more than one."""
        self.broker.check(path, options)
        if "$" in path:
            raise Fault("url", "must name one stream, without $")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> "_Reader":
        """Connect, and make the group if it is missing."""
        reader = _Reader(place, budget, is_encrypted=self.broker.is_encrypted(place))
        try:
            reader.make_group(beginning)
        except BaseException:
            reader.close()
            raise
        return reader


class _Reader:
    def __init__(self, place: Place, budget: Budget, *, is_encrypted: bool) -> None:
        self._connection = RedisConnection(place, budget, is_encrypted=is_encrypted)
        self._stream, self._group = place.path, place.name
        self._read: list[str] = []
        self._most = FIRST_READ

    def within(self, budget: Budget) -> None:
        self._connection.stream.budget = budget

    def close(self) -> None:
        self._connection.close()

    def make_group(self, beginning: Beginning) -> None:
        position = beginning.positions.get("", "0")
        if not beginning.positions and beginning.start != EARLIEST:
            # Ids are times, unless writers choose their own: then it begins at the end.
            position = min(f"{round(beginning.since.timestamp() * 1000)}-0", self._last_id(), key=_order)
        try:
            # A stream begins with its first entry, which may be still to come.
            self._ask("XGROUP", "CREATE", self._stream, self._group, position, "MKSTREAM")
        except ResponseError as error:
            if not str(error).startswith("BUSYGROUP"):  # it is there already
                raise

    def _last_id(self) -> str:
        try:
            row = self._ask("XINFO", "STREAM", self._stream)
        except ResponseError as error:
            if "no such key" in str(error):
                return "0-0"
            raise
        last: bytes = dict(zip(row[::2], row[1::2], strict=True))[b"last-generated-id"]
        return last.decode()

    def read(self) -> list[Record]:
        records = self._unacknowledged() or [
            _record(*each) for each in self._entries(_NEW, self._most, "BLOCK", round(WAIT * 1000))
        ]
        self._read = [each.id for each in records]
        self._most = next_most(self._most, records)
        return records

    def acknowledge(self) -> None:
        self._ask("XACK", self._stream, self._group, *self._read)

    def lag(self) -> int | None:
        for row in self._ask("XINFO", "GROUPS", self._stream):
            group = dict(zip(row[::2], row[1::2], strict=True))
            if group[b"name"] == self._group.encode():
                unread = group.get(b"lag")
                return None if unread is None else unread + group[b"pending"]
        return None

    def _unacknowledged(self) -> list[Record]:
        """Return what an earlier reading left; if that failed more than once, a single entry."""
        found = self._ask("XPENDING", self._stream, self._group, "-", "+", 1, CONSUMER)
        if not found:
            return []
        entry, _, _, tries = found[0]
        if tries > MOST_TRIES:
            return [Record(entry.decode(), b"", fault=f"could not be read in {MOST_TRIES} tries")]
        return [_record(*each) for each in self._entries(_UNACKNOWLEDGED, self._most if tries == 1 else 1)]

    def _entries(self, after: str, most: int, *options: object) -> list[Entry]:
        group = "GROUP", self._group, CONSUMER, "COUNT", most, *options
        found = self._ask("XREADGROUP", *group, "STREAMS", self._stream, after)
        return found[0][1] if found else []

    def _ask(self, *command: object) -> Any:
        self._connection.ask([command])
        answer = self._connection.answer()
        if isinstance(answer, Exception):
            raise answer
        return answer


def _order(entry_id: str) -> tuple[int, ...]:
    return tuple(int(part) for part in entry_id.split("-"))


def _record(entry: bytes, fields: Sequence[bytes] | None) -> Record:
    """Return an entry as it was meant: as a message with headers, if it has `data`, else as an object."""
    place = entry.decode()
    if fields is None:
        return Record(place, b"", offset=place, fault="was deleted before it was read")
    given = {
        name.decode("utf-8", "replace"): value for name, value in zip(fields[::2], fields[1::2], strict=True)
    }
    if 2 * len(given) < len(fields):
        return Record(place, b" ".join(fields), offset=place, fault="has several fields with the same name")
    if "data" in given and ("content-type" in given or len(given) == 1):
        body = given.pop("data")
        headers = {name: value.decode("utf-8", "replace") for name, value in given.items()}
        return Record(
            place,
            body,
            media_type=headers.get("content-type", ""),
            attributes={
                name.removeprefix(_ATTRIBUTE): value
                for name, value in headers.items()
                if name.startswith(_ATTRIBUTE)
            },
            sent_as=headers.get("webhook-id", ""),
            offset=place,
        )
    try:
        body = json.dumps({name: value.decode() for name, value in given.items()}).encode()
    except UnicodeDecodeError:
        return Record(place, b"".join(given.values()), offset=place, fault="has fields that are no text")
    return Record(place, body, offset=place)
