"""Kafka: `kafka+tls://host/orders`. All partitions are read by one worker, and their positions are ours.

They are written together with the events, so nothing is read twice but what was written by nobody.
"""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from kafka import errors
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest
from kafka.record import MemoryRecords

from ..core.faults import Fault
from ..core.ssrf import Target
from ..destinations.broker import Place
from ..destinations.kafka import Kafka as Destination
from ..destinations.kafka_cluster import Cluster, Connection
from ..net.sockets import Budget
from .base import EARLIEST, MOST_RECORDS, USUAL_READ, WAIT, Beginning, Record, Source, TopicError, record_id
from .kafka_batches import MOST_BYTES, Unreadable, records_of

_ATTRIBUTE: Final = "ce_"
# What a question for an offset says in place of a time.
_FIRST, _END = -2, -1
_COMMITTED: Final = 1
# The format of records since Kafka 0.11.
_MAGIC: Final = 2


class KafkaTopics(Source):
    """Reads topics."""

    broker = Destination()
    options = broker.options

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Refuse what names no topic, or more than one."""
        self.broker.check(path, options)
        if "$" in path:
            raise Fault("url", "must name one topic, without $")

    def open(self, place: Place, beginning: Beginning, budget: Budget) -> "_Reader":
        """Connect, and find out where each partition begins."""
        reader = _Reader(place, beginning, budget, is_encrypted=self.broker.is_encrypted(place))
        try:
            reader.look_up()
        except BaseException:
            reader.close()
            raise
        return reader


class _Reader:
    def __init__(self, place: Place, beginning: Beginning, budget: Budget, *, is_encrypted: bool) -> None:
        self._cluster = Cluster(place, is_encrypted=is_encrypted)
        self._topic, self._beginning, self._budget = place.path, beginning, budget
        # By partition: who leads it, the offset to read next, and the one behind its last record.
        self._leaders: dict[int, Target] = {}
        self._next: dict[int, int] = {}
        self._ends: dict[int, int] = {}
        self._fetched = deque[Record]()
        self._room = 0

    def within(self, budget: Budget) -> None:
        self._budget = budget

    def close(self) -> None:
        self._cluster.close()

    def look_up(self) -> None:
        """Learn who leads the partitions now, and where to begin in those that are new."""
        found = self._cluster.leaders([self._topic], self._budget)[self._topic]
        if not isinstance(found, tuple):
            raise found
        self._leaders = dict(enumerate(found))
        positions = self._beginning.positions
        self._next |= {int(number): int(offset) + 1 for number, offset in positions.items()} | self._next
        new = self._leaders.keys() - self._next.keys()
        if self._beginning.start == EARLIEST:
            self._next |= self._offsets(new, _FIRST)
            return
        since = self._offsets(new, int(self._beginning.since.timestamp() * 1000))
        later = {number: offset for number, offset in since.items() if offset >= 0}
        self._next |= self._offsets(new - later.keys(), _END) | later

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
        """Do nothing: the positions are written already."""

    def lag(self) -> int | None:
        self.look_up()
        behind = (max(0, end - self._next[number]) for number, end in self._ends.items())
        return sum(behind) + len(self._fetched)

    def _led(self, numbers: Collection[int]) -> Iterator[tuple[Connection, list[int]]]:
        """Yield each broker that leads some of these partitions, with their numbers."""
        for leader in {self._leaders[number] for number in numbers}:
            led = [number for number in numbers if self._leaders[number] == leader]
            yield self._cluster.connection(leader, self._budget), led

    def _offsets(self, numbers: Collection[int], time: int) -> dict[int, int]:
        """Return the first offset at a time, by partition; -1 where there is none yet."""
        Topic, found = ListOffsetsRequest.ListOffsetsTopic, dict[int, int]()
        for connection, led in self._led(numbers):
            places = [Topic.ListOffsetsPartition(partition_index=each, timestamp=time) for each in led]
            topic = Topic(name=self._topic, partitions=places)
            answer = connection.ask(ListOffsetsRequest(replica_id=-1, topics=[topic], max_version=6))
            for each in answer.topics[0].partitions:
                if each.error_code:
                    raise errors.for_code(each.error_code)
                found[each.partition_index] = each.offset
        return found

    def _fetch(self, seconds: float) -> None:
        """Ask all leaders at once, and wait so long for something to come."""
        asked, self._room = [], MOST_BYTES
        for connection, led in self._led(self._leaders.keys()):
            request = self._request(led, seconds)
            connection.send(request)
            asked.append((connection, request))
        lost = set[int]()
        for connection, request in asked:
            answer = connection.receive(request, most=KafkaTopics.most_read)
            for each in (each for topic in answer.responses for each in topic.partitions):
                if each.error_code == errors.OffsetOutOfRangeError.errno:
                    lost.add(each.partition_index)
                elif each.error_code:
                    raise errors.for_code(each.error_code)
                else:
                    self._take(each)
        for number, first in self._offsets(lost, _FIRST).items():
            self._restart(number, first)

    def _restart(self, partition: int, first: int) -> None:
        """Continue at the oldest record, and report any gap that the topic's retention has left."""
        expected, self._next[partition] = self._next[partition], first
        if first > expected:
            reason = f"offsets {expected} to {first - 1} were deleted before they were read"
            self._fetched.append(_record(partition, Unreadable(first - 1, reason)))

    def _request(self, numbers: Collection[int], seconds: float) -> FetchRequest:
        Topic, most = FetchRequest.FetchTopic, min(USUAL_READ // 4, USUAL_READ // len(self._leaders))
        places = [
            Topic.FetchPartition(partition=each, fetch_offset=self._next[each], partition_max_bytes=most)
            for each in numbers
        ]
        return FetchRequest(
            replica_id=-1,
            max_wait_ms=round(seconds * 1000),
            min_bytes=1,
            max_bytes=USUAL_READ // len(set(self._leaders.values())),  # all answer in one step
            isolation_level=_COMMITTED,
            session_epoch=-1,
            topics=[Topic(topic=self._topic, partitions=places)],
            max_version=11,  # later ones know topics by number
        )

    def _take(self, partition: Any) -> None:
        """Take in what came of one partition, but for transactions that were given up."""
        number = partition.partition_index
        self._ends[number] = partition.high_watermark
        given_up = sorted(
            (each.first_offset, each.producer_id) for each in partition.aborted_transactions or ()
        )
        producers = set[int]()
        for batch in MemoryRecords(bytes(partition.records or b"")):
            if self._room < 0:
                break  # the rest is asked for again
            if batch.magic < _MAGIC:
                raise TopicError("unsupported_format")
            while given_up and given_up[0][0] <= batch.last_offset:
                producers.add(given_up.pop(0)[1])
            records = records_of(batch)
            if batch.is_control_batch:
                if any(each.abort for each in records):
                    producers.discard(batch.producer_id)
            elif not (batch.is_transactional and batch.producer_id in producers):
                # A batch may begin before what was asked for.
                new = [_record(number, each) for each in records if each.offset >= self._next[number]]
                self._room -= sum(len(each.body) for each in new)
                self._fetched += new
            self._next[number] = batch.next_offset


def _record(partition: int, record: Any) -> Record:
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
            name.removeprefix(_ATTRIBUTE): value
            for name, value in headers.items()
            if name.startswith(_ATTRIBUTE)
        },
        sent_as=headers.get("webhook-id", ""),
        fault="" if record.value or headers else "has no value",
    )
