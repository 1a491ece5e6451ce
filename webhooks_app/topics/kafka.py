"""Read a Kafka topic, such as `kafka+tls://host/orders`. One worker reads all partitions.

The offsets are stored in the database in the same transaction as the events, so a record is read again only
if it was not stored.
"""

import sys
from collections import deque
from collections.abc import Collection, Mapping
from typing import Any, Final

from kafka import KafkaConsumer, TopicPartition, errors
from kafka.net.compat import KafkaNetClient

from ..core.validation import InvalidValue
from ..destinations.broker import Place
from ..destinations.kafka import Kafka as Destination
from ..destinations.kafka_errors import CLIENT_ID, classify_error, suppress_library_logs
from ..net.sockets import Budget
from .base import (
    EARLIEST,
    MAX_BATCH_RECORDS,
    READ_WAIT_SECONDS,
    TARGET_BATCH_BYTES,
    Beginning,
    Record,
    Source,
    build_gap_record,
    build_record_id,
)
from .kafka_batches import BatchDecoder, Fault
from .kafka_fetches import FetchingCluster

_ATTRIBUTE_PREFIX: Final = "ce_"


class KafkaTopics(Source):
    """Read Kafka topics."""

    broker = Destination()
    options = ("sasl_mechanism",)

    def check(self, path: str, options: Mapping[str, str], start: str) -> None:
        """Check that the URL specifies exactly one topic. Raises InvalidValue."""
        self.broker.check(path, options)
        if "$" in path:
            raise InvalidValue("url", "must name one topic, without placeholders such as $type")

    @suppress_library_logs()
    def open(self, place: Place, beginning: Beginning, budget: Budget) -> _Reader:
        """Connect, and find the starting offset of each partition."""
        cluster = FetchingCluster(place, [place.path], budget, is_encrypted=self.broker.is_encrypted(place))
        try:
            return _Reader(cluster, place.path, beginning)
        except BaseException:
            cluster.shut_down()
            raise


class _Reader:
    """A consumer without a consumer group, which starts at the offsets from the database."""

    def __init__(self, cluster: FetchingCluster, topic: str, beginning: Beginning) -> None:
        self._cluster, self._topic, self._beginning = cluster, topic, beginning
        self._consumer = KafkaConsumer(
            kafka_client=lambda **_: KafkaNetClient(net=cluster.loop, manager=cluster),
            client_id=CLIENT_ID,
            enable_auto_commit=False,
            auto_offset_reset="none",  # An automatic reset would hide deleted records.
            isolation_level="read_committed",
            enable_incremental_fetch_sessions=False,
            check_crcs=False,  # The consumer could never read past a batch with a wrong checksum.
            metrics_enabled=False,
        )
        self._decoder = BatchDecoder(self._consumer)
        self._fetched = deque[Record]()
        self._leader_error: BaseException | None = None
        self._refresh_partitions()

    @property
    def partial_error(self) -> str:
        error = self._leader_error or self._cluster.get_fetch_error()
        return " ".join(classify_error(error)).strip() if error else ""

    def within(self, budget: Budget) -> None:
        self._cluster.budget = budget

    @suppress_library_logs()
    def close(self) -> None:
        self._cluster.shut_down()

    @suppress_library_logs()
    def read(self) -> list[Record]:
        if not self._fetched:
            if self._cluster.cluster.need_update:
                self._refresh_partitions()
            self._poll()
        records, size = list[Record](), 0
        while self._fetched and len(records) < MAX_BATCH_RECORDS and size < TARGET_BATCH_BYTES:
            records.append(self._fetched.popleft())
            size += len(records[-1].body)
        return records

    def acknowledge(self) -> None:
        """Do nothing, because the offsets are already stored in the database."""

    @suppress_library_logs()
    def lag(self) -> int | None:
        if self._fetched:
            # A metadata request could have to wait for a fetch that is waiting for new records, and would
            # delay the buffered records. The refresh is therefore postponed until the buffer is empty.
            self._cluster.cluster.request_update()
        else:
            self._refresh_partitions()
        states = self._consumer._subscription.assignment
        if all(state.highwater is None for state in states.values()):
            return None  # The end of a partition is unknown until a fetch succeeds.
        lag = len(self._fetched)
        for partition, state in states.items():
            # The records from the start of an open transaction onward cannot be read yet.
            if end := self._cluster.stable_offsets.get(partition.partition, state.highwater):
                lag += max(0, end - state.position.offset)
        return lag

    def _get_offsets(self) -> dict[TopicPartition, int]:
        """Return the offset of the next record to fetch from each partition."""
        states = self._consumer._subscription.assignment
        return {partition: state.position.offset for partition, state in states.items() if state.position}

    def _get_timeout_ms(self) -> float:
        return self._cluster.budget.seconds_left() * 1000

    def _refresh_partitions(self) -> None:
        """Find the current leaders, and start reading new partitions. Raise if no partition is available."""
        cluster = self._cluster
        cluster.refresh([self._topic])
        partition_count = cluster.count_partitions(self._topic)
        partitions = [TopicPartition(self._topic, number) for number in range(partition_count)]
        leaders = {each: leader for each in partitions if (leader := cluster.get_leader(each)) is not None}
        leader_ids = set(leaders.values())
        cluster.connect(leader_ids)
        connected = cluster.get_connected_nodes()
        available = {partition for partition, leader in leaders.items() if leader in connected}
        self._leader_error = None
        if len(available) < partition_count:
            node_errors = filter(None, map(cluster.node_errors.get, leader_ids))
            error = next(node_errors, errors.LeaderNotAvailableError())
            if not available:
                raise error
            self._leader_error = error
        # The responses of all leaders count toward one byte limit, so each leader gets an equal share.
        self._consumer._fetcher.config.update(
            fetch_max_bytes=TARGET_BATCH_BYTES // len(leader_ids),
            max_partition_fetch_bytes=TARGET_BATCH_BYTES // max(4, partition_count),
        )
        assigned = self._consumer.assignment()
        if offsets := self._find_start_offsets(available - assigned):
            self._consumer.assign([*assigned, *offsets])
            for partition, offset in offsets.items():
                self._consumer.seek(partition, offset)

    def _find_start_offsets(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        stored_offsets = {int(number): int(offset) for number, offset in self._beginning.positions.items()}
        offsets = {
            each: stored_offsets[each.partition] + 1
            for each in partitions
            if each.partition in stored_offsets
        }
        new_partitions = [each for each in partitions if each not in offsets]
        if new_partitions and self._beginning.start == EARLIEST:
            offsets |= self._consumer.beginning_offsets(new_partitions, self._get_timeout_ms())
        elif new_partitions:
            # Start at the first record written after the subscription was created, or else at the end. The
            # end is requested first, so that a record written between the two requests is not skipped.
            offsets |= self._consumer.end_offsets(new_partitions, self._get_timeout_ms())
            since = dict.fromkeys(new_partitions, int(self._beginning.since.timestamp() * 1000))
            first_new_records = self._consumer.offsets_for_times(since, self._get_timeout_ms())
            offsets |= {partition: first.offset for partition, first in first_new_records.items() if first}
        return offsets

    def _poll(self) -> None:
        self._decoder.reset_limit()
        previous_offsets = self._get_offsets()
        try:
            # Take all fetched records. The consumer does not fetch from a partition that still has buffered
            # records, so its next fetch would omit the busy partition and wait for the idle partitions.
            fetched = self._consumer.poll(min(READ_WAIT_SECONDS * 1000, self._get_timeout_ms()), sys.maxsize)
        except errors.OffsetOutOfRangeError as error:
            (offsets,) = error.args
            for partition, expected in offsets.items():
                self._seek_to_oldest(partition, expected)
        except errors.LogTruncationError as error:
            # The new leader lacks records that were already read, and it reuses their offsets.
            for partition, divergent in error.divergent_offsets.items():
                if divergent is not None:
                    self._consumer.seek(partition, divergent.offset)
        else:
            self._fetched += (_convert_record(record) for records in fetched.values() for record in records)
            # Store the position after aborted records too. Otherwise, each reader would fetch them again, and
            # might never get past them within its time slice.
            for partition, offset in self._get_offsets().items():
                if offset > previous_offsets.get(partition, offset) and not fetched.get(partition):
                    self._fetched.append(_build_skipped_record(partition.partition, offset - 1))

    def _seek_to_oldest(self, partition: TopicPartition, expected_offset: int) -> None:
        """Continue at the oldest record, and report any gap that the topic's retention has left."""
        first_offset = self._consumer.beginning_offsets([partition], self._get_timeout_ms())[partition]
        self._consumer.seek(partition, first_offset)
        if first_offset > expected_offset:
            number = str(partition.partition)
            last = str(first_offset - 1)
            lost = f"offsets {expected_offset} to {last}"
            self._fetched.append(build_gap_record(f"{number}/{last}", lost, partition=number, offset=last))


def _build_unreadable_record(partition: int, offset: int, reason: str) -> Record:
    return Record(f"{partition}/{offset}", b"", partition=str(partition), offset=str(offset), fault=reason)


def _build_skipped_record(partition: int, offset: int) -> Record:
    return Record(f"{partition}/{offset}", b"", partition=str(partition), offset=str(offset), is_skipped=True)


def _convert_record(record: Any) -> Record:
    partition = record.partition
    if isinstance(record.value, Fault):
        return _build_unreadable_record(partition, record.offset, record.value.decode())
    headers = {name: (value or b"").decode("utf-8", "replace") for name, value in record.headers}
    # A tombstone only deletes its key. A CloudEvent without data also has no value.
    if record.value is None and not any(name.startswith(_ATTRIBUTE_PREFIX) for name in headers):
        return _build_skipped_record(partition, record.offset)
    return Record(
        id=build_record_id(f"{partition}/{record.offset}", record.value or b"", record.timestamp),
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
