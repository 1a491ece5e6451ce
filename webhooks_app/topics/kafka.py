"""Read a Kafka topic, such as `kafka+tls://host/orders`. One worker reads all partitions.

The offsets are stored in the database in the same transaction as the events, so a record is read again only
if it was not stored.
"""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from operator import attrgetter
from typing import Any, Final

from kafka import errors
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest
from kafka.record import MemoryRecords

from ..core.ssrf import Target
from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.kafka import Kafka as Destination
from ..destinations.kafka_cluster import Cluster, Connection
from ..net.sockets import Budget
from .base import EARLIEST, MOST_RECORDS, USUAL_READ, WAIT, Beginning, Record, Source, TopicError, record_id
from .kafka_batches import MAX_DECOMPRESSED_BYTES, Unreadable, decode_records

_ATTRIBUTE_PREFIX: Final = "ce_"
# The special timestamps of a ListOffsets request.
_EARLIEST_TIMESTAMP, _LATEST_TIMESTAMP = -2, -1
_READ_COMMITTED: Final = 1
# The record format version since Kafka 0.11.
_MAGIC: Final = 2


class KafkaTopics(Source):
    """Read Kafka topics."""

    broker = Destination()
    options = broker.options

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Check that the URL specifies exactly one topic. Raises InvalidValue."""
        self.broker.check(path, options)
        if "$" in path:
            raise InvalidValue("url", "must name one topic, without $")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> "_Reader":
        """Connect, and find the starting offset of each partition."""
        reader = _Reader(place, beginning, budget, is_encrypted=self.broker.is_encrypted(place))
        try:
            reader.refresh_partitions()
        except BaseException:
            reader.close()
            raise
        return reader


class _Reader:
    def __init__(self, place: Place, beginning: Beginning, budget: Budget, *, is_encrypted: bool) -> None:
        self._cluster = Cluster(place, is_encrypted=is_encrypted)
        self._topic, self._beginning, self._budget = place.path, beginning, budget
        # The leader, the next offset to read and the high watermark of each partition.
        self._leaders: dict[int, Target] = {}
        self._next_offsets: dict[int, int] = {}
        self._end_offsets: dict[int, int] = {}
        self._fetched = deque[Record]()
        self._bytes_left = 0

    def within(self, budget: Budget) -> None:
        self._budget = budget

    def close(self) -> None:
        self._cluster.close()

    def refresh_partitions(self) -> None:
        """Refresh the partition leaders, and find the starting offsets of new partitions."""
        leaders = self._cluster.fetch_leaders([self._topic], self._budget)[self._topic]
        if not isinstance(leaders, tuple):
            raise leaders
        self._leaders = dict(enumerate(leaders))
        positions = self._beginning.positions
        self._next_offsets |= {
            int(number): int(offset) + 1 for number, offset in positions.items()
        } | self._next_offsets
        new = self._leaders.keys() - self._next_offsets.keys()
        if self._beginning.start == EARLIEST:
            self._next_offsets |= self._list_offsets(new, _EARLIEST_TIMESTAMP)
            return
        since = self._list_offsets(new, int(self._beginning.since.timestamp() * 1000))
        later = {number: offset for number, offset in since.items() if offset >= 0}
        self._next_offsets |= self._list_offsets(new - later.keys(), _LATEST_TIMESTAMP) | later

    def read(self) -> list[Record]:
        if not self._fetched:
            self._fetch(0)
        if not self._fetched:
            self._fetch(WAIT)
        records, size = list[Record](), 0
        while self._fetched and len(records) < MOST_RECORDS and size < USUAL_READ:
            records.append(self._fetched.popleft())
            size += len(records[-1].body)
        return records

    def acknowledge(self) -> None:
        """Do nothing, because the offsets are already stored in the database."""

    def lag(self) -> int | None:
        self.refresh_partitions()
        lags = (max(0, end - self._next_offsets[number]) for number, end in self._end_offsets.items())
        return sum(lags) + len(self._fetched)

    def _group_by_leader(self, numbers: Collection[int]) -> Iterator[tuple[Connection, list[int]]]:
        """Yield a connection to each leader of these partitions, with the partitions that it leads."""
        for leader in {self._leaders[number] for number in numbers}:
            assigned = [number for number in numbers if self._leaders[number] == leader]
            yield self._cluster.get_connection(leader, self._budget), assigned

    def _list_offsets(self, numbers: Collection[int], time: int) -> dict[int, int]:
        """Return each partition's first offset at or after a timestamp, or -1 if it has none."""
        Topic, offsets = ListOffsetsRequest.ListOffsetsTopic, dict[int, int]()
        for connection, assigned in self._group_by_leader(numbers):
            partitions = [
                Topic.ListOffsetsPartition(partition_index=each, timestamp=time) for each in assigned
            ]
            topic = Topic(name=self._topic, partitions=partitions)
            response = connection.call(ListOffsetsRequest(replica_id=-1, topics=[topic], max_version=6))
            for each in response.topics[0].partitions:
                if each.error_code:
                    raise errors.for_code(each.error_code)
                offsets[each.partition_index] = each.offset
        return offsets

    def _fetch(self, seconds: float) -> None:
        """Fetch from all leaders in parallel, waiting up to `seconds` for records."""
        in_flight, self._bytes_left = [], MAX_DECOMPRESSED_BYTES
        for connection, assigned in self._group_by_leader(self._leaders.keys()):
            request = self._build_fetch_request(assigned, seconds)
            connection.send(request)
            in_flight.append((connection, request))
        out_of_range = set[int]()
        for connection, request in in_flight:
            response = connection.receive(request, max_bytes=KafkaTopics.most_read)
            for each in (each for topic in response.responses for each in topic.partitions):
                if each.error_code == errors.OffsetOutOfRangeError.errno:
                    out_of_range.add(each.partition_index)
                elif each.error_code:
                    raise errors.for_code(each.error_code)
                else:
                    self._buffer_records(each)
        for number, first in self._list_offsets(out_of_range, _EARLIEST_TIMESTAMP).items():
            self._restart(number, first)

    def _restart(self, partition: int, first: int) -> None:
        """Continue at the oldest record, and report any gap that the topic's retention has left."""
        expected, self._next_offsets[partition] = self._next_offsets[partition], first
        if first > expected:
            reason = f"offsets {expected} to {first - 1} were deleted before they were read"
            self._fetched.append(_convert_record(partition, Unreadable(first - 1, reason)))

    def _build_fetch_request(self, numbers: Collection[int], seconds: float) -> FetchRequest:
        Topic, max_bytes = FetchRequest.FetchTopic, min(USUAL_READ // 4, USUAL_READ // len(self._leaders))
        partitions = [
            Topic.FetchPartition(
                partition=each, fetch_offset=self._next_offsets[each], partition_max_bytes=max_bytes
            )
            for each in numbers
        ]
        return FetchRequest(
            replica_id=-1,
            max_wait_ms=round(seconds * 1000),
            min_bytes=1,
            # The responses of all leaders share one budget.
            max_bytes=USUAL_READ // len(set(self._leaders.values())),
            isolation_level=_READ_COMMITTED,
            session_epoch=-1,
            topics=[Topic(topic=self._topic, partitions=partitions)],
            max_version=11,  # Later versions can identify topics by ID.
        )

    def _buffer_records(self, partition: Any) -> None:
        """Buffer the fetched records of one partition, skipping aborted transactions."""
        number = partition.partition_index
        self._end_offsets[number] = partition.high_watermark
        aborted = sorted(partition.aborted_transactions or (), key=attrgetter("first_offset"))
        aborted_producers = set[int]()
        for batch in MemoryRecords(bytes(partition.records or b"")):
            if self._bytes_left < 0:
                break  # The remaining batches will be fetched again.
            if batch.magic < _MAGIC:
                raise TopicError("unsupported_format")
            while aborted and aborted[0].first_offset <= batch.last_offset:
                aborted_producers.add(aborted.pop(0).producer_id)
            records = decode_records(batch)
            if batch.is_control_batch:
                if any(each.abort for each in records):
                    aborted_producers.discard(batch.producer_id)
            elif not (batch.is_transactional and batch.producer_id in aborted_producers):
                # A batch can start before the requested offset.
                new = [
                    _convert_record(number, each)
                    for each in records
                    if each.offset >= self._next_offsets[number]
                ]
                self._bytes_left -= sum(len(each.body) for each in new)
                self._fetched += new
            self._next_offsets[number] = batch.next_offset


def _convert_record(partition: int, record: Any) -> Record:
    if isinstance(record, Unreadable):
        offset = str(record.offset)
        return Record(
            f"{partition}/{offset}", b"", partition=str(partition), offset=offset, fault=record.fault
        )
    headers = {name: (value or b"").decode("utf-8", "replace") for name, value in record.headers}
    return Record(
        id=record_id(f"{partition}/{record.offset}", record.value or b"", record.timestamp),
        partition=str(partition),
        offset=str(record.offset),
        body=record.value or b"",
        media_type=headers.get("content-type", ""),
        attributes={
            name.removeprefix(_ATTRIBUTE_PREFIX): value
            for name, value in headers.items()
            if name.startswith(_ATTRIBUTE_PREFIX)
        },
        sent_as=headers.get("webhook-id", ""),
        fault="" if record.value or headers else "has no value",
    )
