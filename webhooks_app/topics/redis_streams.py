"""Read a Redis stream, such as `rediss://host:6380/orders`.

A dedicated consumer group tracks the read position, which Redis tools can therefore display. All workers use
the same consumer name, so a worker that takes over receives the previous worker's unacknowledged entries
before any new entries.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, Final

from redis.exceptions import MovedError, NoPermissionError, ResponseError

from ..core.topic_gaps import UNKNOWN_COUNT, RedisStream, measure_redis_gap
from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.failover import Node, get_cluster
from ..destinations.redis_cluster import get_router
from ..destinations.redis_streams import RedisConnection
from ..destinations.redis_streams import RedisStreams as Destination
from ..net.sockets import Budget, TooMuchData
from .base import (
    EARLIEST,
    INITIAL_BATCH_RECORDS,
    MAX_DELIVERY_COUNT,
    READ_WAIT_SECONDS,
    Beginning,
    Record,
    Source,
    build_gap_record,
    get_next_batch_size,
)

CONSUMER_NAME: Final = "webhooks"
_UNACKNOWLEDGED, _NEW = "0", ">"
_ATTRIBUTE_PREFIX: Final = "ce_"
# Gaps are not looked for during this time after the stream's state was too large to receive.
_GAP_CHECK_PAUSE_SECONDS: Final = 60.0

Entry = tuple[bytes, Sequence[bytes] | None]


class RedisStreams(Source):
    """Read Redis streams."""

    broker = Destination()
    options = ("db",)

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Check that the URL specifies exactly one stream. Raises InvalidValue."""
        self.broker.check(path, options)
        if "$" in path:
            raise InvalidValue("url", "must name one stream, without placeholders such as $type")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> _Reader:
        """Connect to the node that serves the stream, and create the consumer group if it does not exist."""
        cluster = get_cluster(place)

        def open_or_redirect(node: Node) -> _Reader | Node:
            try:
                return self._open_reader(place, node, beginning, budget)
            except MovedError as redirect:
                return get_router(cluster).follow(place.path, redirect, node).node or node

        result = cluster.run(self.broker, budget, open_or_redirect)
        return self._open_reader(place, result, beginning, budget) if isinstance(result, Node) else result

    def _open_reader(self, place: Place, node: Node, beginning: Beginning, budget: Budget) -> _Reader:
        connect = partial(RedisConnection, place, node, is_encrypted=self.broker.is_encrypted(place))
        reader = _Reader(connect, place, budget)
        try:
            reader.create_group(beginning)
        except BaseException:
            reader.close()
            raise
        return reader


class _Reader:
    def __init__(self, connect: Callable[[Budget], RedisConnection], place: Place, budget: Budget) -> None:
        self._connect = connect
        self._budget = budget
        self._connection = connect(budget)
        self._stream, self._group = place.path, place.name
        self._entry_ids: list[str] = []
        self._batch_size = INITIAL_BATCH_RECORDS
        self._is_first_read = True
        self._next_gap_check_at = 0.0
        # The group's position and its corrected `entries-read` counter, to set when the batch is stored.
        self._correction: tuple[str, int] | None = None

    def within(self, budget: Budget) -> None:
        self._budget = self._connection.stream.budget = budget

    def close(self) -> None:
        self._connection.close()

    def create_group(self, beginning: Beginning) -> None:
        position = beginning.positions.get("", "0")
        if not beginning.positions and beginning.start != EARLIEST:
            # Entry IDs are normally timestamps, so start at the time when the subscription was created.
            # Producers can assign smaller IDs, so never start beyond the stream's last entry.
            position = min(
                f"{round(beginning.since.timestamp() * 1000)}-0", self._get_last_id(), key=_parse_entry_id
            )
        try:
            # MKSTREAM is needed because a stream does not exist until its first entry is added.
            self._execute("XGROUP", "CREATE", self._stream, self._group, position, "MKSTREAM")
        except ResponseError as error:
            if not str(error).startswith("BUSYGROUP"):  # BUSYGROUP means that the group already exists.
                raise

    def _get_last_id(self) -> str:
        try:
            info = self._get_stream_info()
        except ResponseError as error:
            if "no such key" in str(error):
                return "0-0"
            raise
        last_id: bytes = info[b"last-generated-id"]
        return last_id.decode()

    def _get_stream_info(self) -> dict[bytes, Any]:
        reply = self._execute("XINFO", "STREAM", self._stream)
        return dict(zip(reply[::2], reply[1::2], strict=True))

    def _get_group_info(self) -> dict[bytes, Any]:
        for row in self._execute("XINFO", "GROUPS", self._stream):
            group = dict(zip(row[::2], row[1::2], strict=True))
            if group[b"name"] == self._group.encode():
                return group
        return {}

    def read(self) -> list[Record]:
        gaps: list[Record] = []
        records = self._read_pending()
        if not records:
            group = self._get_group_info()
            # Reading moves the group past a gap, so report an existing gap first, in case the worker crashes.
            if self._is_first_read:
                self._is_first_read = False
                gaps = self._find_gaps(group, [])
                group = self._get_group_info()
            if not gaps:
                entries = self._read_entries(_NEW, self._batch_size, "BLOCK", round(READ_WAIT_SECONDS * 1000))
                records = [_convert_entry(*entry) for entry in entries]
                gaps = self._find_gaps(group, records)
        self._entry_ids = [record.id for record in records]
        self._batch_size = get_next_batch_size(self._batch_size, records)
        return gaps + records

    def acknowledge(self) -> None:
        if self._entry_ids:
            self._execute("XACK", self._stream, self._group, *self._entry_ids)
        self._correct_counter()

    def lag(self) -> int | None:
        group = self._get_group_info()
        unread = group.get(b"lag")
        return None if unread is None else unread + group[b"pending"]

    def _find_gaps(self, group: Mapping[bytes, Any], batch: Sequence[Record]) -> list[Record]:
        """Return a record that reports trimmed entries, if any. `group` is the state before the batch."""
        if b"entries-read" not in group:  # Redis 7 added the counters.
            return []
        read_count = UNKNOWN_COUNT if group[b"entries-read"] is None else group[b"entries-read"]
        if not batch and group[b"lag"] == 0 and read_count != UNKNOWN_COUNT:
            return []  # The stream's state includes two whole entries, so an idle reader does not request it.
        stream = self._find_stream()
        if stream is None:
            return []
        position = group[b"last-delivered-id"].decode()
        entry_ids = [_parse_entry_id(record.id) for record in batch]
        gap = measure_redis_gap(stream, _parse_entry_id(position), read_count, entry_ids)
        expected_count = read_count if read_count == UNKNOWN_COUNT else read_count + len(batch)
        if gap.read_count != expected_count:
            self._correction = (batch[-1].id if batch else position, gap.read_count)
        if not gap.lost_count:
            self._correct_counter()
            return []
        lost = f"entries after {position} ({gap.lost_count:,} in total)"
        return [build_gap_record(f"{position}/{read_count}", lost)]

    def _find_stream(self) -> RedisStream | None:
        """Return the stream's state, or None if it is not available. Reading must continue without it."""
        if monotonic() < self._next_gap_check_at:
            return None
        # The state does not count toward the batch's limit.
        self._budget.bytes_left = RedisStreams.most_read
        try:
            return _parse_stream(self._get_stream_info())
        except NoPermissionError:
            return None
        except TooMuchData:
            self._next_gap_check_at = monotonic() + _GAP_CHECK_PAUSE_SECONDS
            self._connection.close()  # The rest of the response is still on its way.
            self._budget.bytes_left = RedisStreams.most_read
            self._connection = self._connect(self._budget)
            return None

    def _correct_counter(self) -> None:
        if self._correction:
            position, read_count = self._correction
            self._correction = None
            with suppress(NoPermissionError):
                self._execute(
                    "XGROUP", "SETID", self._stream, self._group, position, "ENTRIESREAD", read_count
                )

    def _read_pending(self) -> list[Record]:
        """Return the entries that an earlier reader received but did not acknowledge.

        An entry is rejected once Redis has delivered it more than MAX_DELIVERY_COUNT times. Entries that have
        been delivered more than once are therefore read one at a time, so that an entry that keeps failing
        does not get the rest of its batch rejected.
        """
        reply = self._execute("XPENDING", self._stream, self._group, "-", "+", 1, CONSUMER_NAME)
        if not reply:
            return []
        entry_id, _, _, delivery_count = reply[0]
        if delivery_count > MAX_DELIVERY_COUNT:
            return [Record(entry_id.decode(), b"", fault=f"could not be read in {MAX_DELIVERY_COUNT} tries")]
        return [
            _convert_entry(*item)
            for item in self._read_entries(_UNACKNOWLEDGED, self._batch_size if delivery_count == 1 else 1)
        ]

    def _read_entries(self, after_id: str, count: int, *options: object) -> list[Entry]:
        arguments = "GROUP", self._group, CONSUMER_NAME, "COUNT", count, *options
        reply = self._execute("XREADGROUP", *arguments, "STREAMS", self._stream, after_id)
        entries: list[Entry] = []
        if reply:
            _, entries = reply[0]
        return entries

    def _execute(self, *command: object) -> Any:
        self._connection.send_commands([command])
        reply = self._connection.read_reply()
        if isinstance(reply, Exception):
            raise reply
        return reply


def _parse_entry_id(entry_id: str) -> tuple[int, ...]:
    return tuple(int(part) for part in entry_id.split("-"))


def _parse_stream(info: Mapping[bytes, Any]) -> RedisStream:
    first_entry = info[b"first-entry"]
    return RedisStream(
        added_count=info[b"entries-added"],
        length=info[b"length"],
        first_id=_parse_entry_id(first_entry[0].decode()) if first_entry else None,
        last_id=_parse_entry_id(info[b"last-generated-id"].decode()),
        last_deleted_id=_parse_entry_id(info[b"max-deleted-entry-id"].decode()),
    )


def _convert_entry(raw_id: bytes, fields: Sequence[bytes] | None) -> Record:
    """Convert an entry into a record.

    If `data` is the only field, or if the entry also has a `content-type` field, `data` is the body and the
    other fields are headers. Otherwise, the body is a JSON object of all fields.
    """
    entry_id = raw_id.decode()
    if fields is None:
        return Record(entry_id, b"", offset=entry_id, fault="was deleted before it was read")
    values = {
        name.decode("utf-8", "replace"): value for name, value in zip(fields[::2], fields[1::2], strict=True)
    }
    # `fields` alternates between names and values, so a smaller dict means that a name is repeated.
    if 2 * len(values) < len(fields):
        return Record(
            entry_id, b" ".join(fields), offset=entry_id, fault="has several fields with the same name"
        )
    if "data" in values and ("content-type" in values or len(values) == 1):
        body = values.pop("data")
        headers = {name: value.decode("utf-8", "replace") for name, value in values.items()}
        return Record(
            entry_id,
            body,
            media_type=headers.get("content-type", ""),
            attributes={
                name.removeprefix(_ATTRIBUTE_PREFIX): value
                for name, value in headers.items()
                if name.startswith(_ATTRIBUTE_PREFIX)
            },
            sent_as=headers.get("webhook-id", ""),
            offset=entry_id,
        )
    try:
        body = json.dumps({name: value.decode() for name, value in values.items()}).encode()
    except UnicodeDecodeError:
        return Record(
            entry_id, b"".join(values.values()), offset=entry_id, fault="has fields that are not valid UTF-8"
        )
    return Record(entry_id, body, offset=entry_id)
