"""The Kafka destination. An event is delivered once all in-sync replicas have stored it.

The URL is `kafka+tls://host/topic`. Add `?sasl_mechanism=SCRAM-SHA-512` to use SCRAM instead of PLAIN.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from kafka import errors
from kafka.partitioner.default import murmur2
from kafka.protocol.producer import ProduceRequest
from kafka.record.default_records import DefaultRecordBatchBuilder

from ..core.ssrf import Target
from ..core.states import AttemptResult
from ..core.texts import say
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget
from .broker import Broker, Connections, Place, Record, refused, stored
from .kafka_cluster import MECHANISMS, Cluster

ACKS_ALL: Final = -1
# Brokers accept up to 1,048,588 bytes by default.
MAX_BATCH_BYTES: Final = 1_000_000

_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_ERROR_CODES: Final[dict[type[Exception], str]] = {
    errors.AuthorizationError: "unauthorized",
    errors.IllegalSaslStateError: "unauthorized",  # The broker does not expect authentication.
    errors.SaslAuthenticationFailedError: "unauthorized",
    errors.UnsupportedSaslMechanismError: "unauthorized",
    errors.InvalidTopicError: "target_missing",
    errors.UnknownTopicOrPartitionError: "target_missing",
    errors.ThrottlingQuotaExceededError: "throttled",
    errors.MessageSizeTooLargeError: "payload_too_large",
    errors.RecordListTooLargeError: "payload_too_large",
    errors.InvalidRecordError: "refused",
    errors.PolicyViolationError: "refused",
    errors.UnsupportedVersionError: "invalid_response",
    errors.BrokerResponseError: "unavailable",
    errors.KafkaError: "invalid_response",
}
# A single event causes these errors, but the broker rejects its whole batch.
_PER_EVENT_ERRORS: Final = frozenset({"payload_too_large", "refused"})


class _Partition:
    """The ordered queue of records for one partition."""

    def __init__(self, topic: str, number: int, leader: Target) -> None:
        self.topic, self.number, self.leader = topic, number, leader
        self.pending = deque[tuple[int, Record]]()
        # The number of records in the current batch, and the limit for the next batch.
        self._in_flight, self._max_records = 0, Broker.most_events

    def build_batch(self) -> bytes:
        """Encode the next pending records as a Kafka record batch."""
        no_producer = {
            "is_transactional": False,
            "producer_id": -1,
            "producer_epoch": -1,
            "base_sequence": -1,
        }
        batch = DefaultRecordBatchBuilder(
            magic=2, compression_type=0, batch_size=MAX_BATCH_BYTES, **no_producer
        )
        self._in_flight = 0
        for _, record in list(self.pending)[: self._max_records]:
            if not batch.append(
                self._in_flight, None, record.key.encode(), record.body, _build_headers(record)
            ):
                break  # The batch is full.
            self._in_flight += 1
        return bytes(batch.build())

    def handle_response(self, response: Any, results: dict[int, AttemptResult]) -> None:
        """Record the broker's response to the batch. Bisect the batch to isolate a rejected event."""
        if not response.error_code:
            for offset in range(response.base_offset, response.base_offset + self._in_flight):
                receipt = {"topic": self.topic, "partition": self.number, "offset": offset}
                self._record_result(stored(receipt), results)
            return
        result = _classify_error(errors.for_code(response.error_code))
        if result.error not in _PER_EVENT_ERRORS:
            while self.pending:  # Fail the remaining records too, to preserve the order.
                self._record_result(result, results)
        elif self._in_flight > 1:
            self._max_records = self._in_flight // 2
        else:
            self._record_result(result, results)
            self._max_records = Broker.most_events

    def _record_result(self, result: AttemptResult, results: dict[int, AttemptResult]) -> None:
        index, _ = self.pending.popleft()
        results[index] = result


class Kafka(Broker):
    """Write each event to the partition that Kafka's default partitioner chooses for its key."""

    kind = "kafka"
    ports = {"kafka+tls": 9093, "kafka": 9092}
    plain = ("kafka",)
    options = ("sasl_mechanism",)
    # Brokers on one machine use consecutive ports from 9092. Amazon MSK also uses 9194 and 9196.
    more_ports = (*range(9092, 9099), 9194, 9196)

    def __init__(self) -> None:
        self._clusters = Connections[Cluster]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the topic and the SASL mechanism. Raises InvalidValue."""
        if not _TOPIC.fullmatch(path.replace("$type", "a")):
            raise InvalidValue("url", say("must name a topic: …/orders"))
        if options.get("sasl_mechanism", MECHANISMS[0]) not in MECHANISMS:
            known = ", ".join(MECHANISMS)
            raise InvalidValue(
                "url", say("has an unsupported sasl_mechanism; valid values: {known}", known=known)
            )

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Write all records to the partitions of their keys."""
        cluster = self._clusters.take(place, lambda: Cluster(place, is_encrypted=self.is_encrypted(place)))
        try:
            leaders = cluster.fetch_leaders({_get_topic(place.path, record) for record in records}, budget)
            _write_partitions(
                cluster, _group_by_partition(place.path, records, leaders, results), results, budget
            )
        except BaseException:
            cluster.close()  # Late responses could be mistaken for those of the next batch.
            raise
        self._clusters.give_back(place, cluster)

    def failure(self, error: Exception) -> Failure | None:
        """Classify a Kafka error."""
        if not isinstance(error, errors.KafkaError):
            return None
        result = _classify_error(type(error))
        return Failure(result.error, result.detail)


def _get_topic(pattern: str, record: Record) -> str:
    """Return the topic of an event. Event types can contain `/` and `:`, but topic names cannot."""
    return record.named(pattern).replace("/", "_").replace(":", "_")


def _group_by_partition(
    topics: str,
    records: Sequence[Record],
    leaders: Mapping[str, tuple[Target, ...] | type[Exception]],
    results: dict[int, AttemptResult],
) -> Iterable[_Partition]:
    """Group records by partition. Records whose topic is unavailable get a failed result instead."""
    partitions: dict[tuple[str, int], _Partition] = {}
    for index, record in enumerate(records):
        topic = _get_topic(topics, record)
        targets = leaders.get(topic, errors.UnknownTopicOrPartitionError)
        if not isinstance(targets, tuple):
            results[index] = _classify_error(targets)
            continue
        number = (murmur2(record.key.encode()) & 0x7FFFFFFF) % len(targets)
        if (topic, number) not in partitions:
            partitions[topic, number] = _Partition(topic, number, targets[number])
        partitions[topic, number].pending.append((index, record))
    return partitions.values()


def _write_partitions(
    cluster: Cluster, partitions: Iterable[_Partition], results: dict[int, AttemptResult], budget: Budget
) -> None:
    """Write all records, with one batch in flight per partition and all brokers in parallel."""
    while busy := [partition for partition in partitions if partition.pending]:
        # Connect to all brokers first, because a connection error cannot undo writes to the other brokers.
        connections = {
            partition.leader: cluster.get_connection(partition.leader, budget) for partition in busy
        }
        in_flight = []
        for leader, connection in connections.items():
            by_key = {
                (partition.topic, partition.number): partition
                for partition in busy
                if partition.leader == leader
            }
            request = _build_request(by_key.values(), budget)
            connection.send(request)
            in_flight.append((connection, request, by_key))
        for connection, request, by_key in in_flight:
            response = connection.receive(request)
            for topic in response.responses:
                for partition in topic.partition_responses:
                    by_key.pop((topic.name, partition.index)).handle_response(partition, results)
            if by_key:
                raise errors.KafkaError("the response is missing a requested partition")


def _build_request(partitions: Iterable[_Partition], budget: Budget) -> ProduceRequest:
    """Return the request that writes the next batch of each partition."""
    Topic = ProduceRequest.TopicProduceData
    by_topic: dict[str, list[Any]] = {}
    for partition in partitions:
        data = Topic.PartitionProduceData(index=partition.number, records=partition.build_batch())
        by_topic.setdefault(partition.topic, []).append(data)
    return ProduceRequest(
        acks=ACKS_ALL,
        # Replication gets 90% of the remaining time, which leaves time for the response.
        timeout_ms=round(budget.seconds_left() * 900),
        topic_data=[Topic(name=name, partition_data=data) for name, data in by_topic.items()],
        max_version=9,  # Later versions can identify topics by ID.
    )


def _build_headers(record: Record) -> list[tuple[str, bytes]]:
    """Return the headers of the CloudEvents Kafka binding, followed by the webhook headers."""
    attributes = ((f"ce_{name}", value) for name, value in record.attributes.items())
    rows = (("content-type", record.media_type), *attributes, *record.headers)
    return [(name, value.encode()) for name, value in rows]


def _classify_error(error: type[Exception]) -> AttemptResult:
    """Return the failed result for a Kafka error class."""
    code = next(_ERROR_CODES[kind] for kind in error.__mro__ if kind in _ERROR_CODES)
    return refused(code, getattr(error, "message", None) or "")
