"""Kafka: events are written to a topic, and count once every replica in sync has them.

`kafka+tls://host/topic`, with `?sasl_mechanism=SCRAM-SHA-512` for a login that is not PLAIN.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from kafka import errors
from kafka.partitioner.default import murmur2
from kafka.protocol.producer import ProduceRequest
from kafka.record.default_records import DefaultRecordBatchBuilder

from ..core.faults import Fault
from ..core.ssrf import Target
from ..core.states import AttemptResult
from ..core.texts import say
from ..net.replies import Failure
from ..net.sockets import Budget
from .broker import Broker, Connections, Place, Record, refused, stored
from .kafka_cluster import MECHANISMS, Cluster

ALL_IN_SYNC: Final = -1
# Bytes of one batch; brokers take 1,048,588 unless they are told otherwise.
MOST_BATCH: Final = 1_000_000

_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_MEANINGS: Final[dict[type[Exception], str]] = {
    errors.AuthorizationError: "unauthorized",
    errors.IllegalSaslStateError: "unauthorized",  # a login where the broker wants none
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
# These are about one event, though all that came with it get them.
_OF_ONE_EVENT: Final = frozenset({"payload_too_large", "refused"})


class _Partition:
    """What is to be written to one partition, in its order."""

    def __init__(self, topic: str, number: int, leader: Target) -> None:
        self.topic, self.number, self.leader = topic, number, leader
        self.waiting = deque[tuple[int, Record]]()
        # How many are in the batch that is under way, and how many the next one may have.
        self._sent, self._most = 0, Broker.most_events

    def batch(self) -> bytes:
        """Return the first of what waits, as Kafka stores it."""
        nobody = {"is_transactional": False, "producer_id": -1, "producer_epoch": -1, "base_sequence": -1}
        batch = DefaultRecordBatchBuilder(magic=2, compression_type=0, batch_size=MOST_BATCH, **nobody)
        self._sent = 0
        for _, record in list(self.waiting)[: self._most]:
            if not batch.append(self._sent, None, record.key.encode(), record.body, _headers(record)):
                break  # it is full
            self._sent += 1
        return bytes(batch.build())

    def settle(self, answer: Any, results: dict[int, AttemptResult]) -> None:
        """Note what the broker says of the batch. An event that it does not want is found by halving."""
        if not answer.error_code:
            for offset in range(answer.base_offset, answer.base_offset + self._sent):
                receipt = {"topic": self.topic, "partition": self.number, "offset": offset}
                self._settle(stored(receipt), results)
            return
        result = _result_of(errors.for_code(answer.error_code))
        if result.error not in _OF_ONE_EVENT:
            while self.waiting:  # none may overtake those
                self._settle(result, results)
        elif self._sent > 1:
            self._most = self._sent // 2
        else:
            self._settle(result, results)
            self._most = Broker.most_events

    def _settle(self, result: AttemptResult, results: dict[int, AttemptResult]) -> None:
        position, _ = self.waiting.popleft()
        results[position] = result


class Kafka(Broker):
    """Writes each event to the partition of its key, which is the one that Kafka's own clients choose."""

    kind = "kafka"
    ports = {"kafka+tls": 9093, "kafka": 9092}
    plain = ("kafka",)
    options = ("sasl_mechanism",)
    # Brokers of one machine count up from 9092; Amazon's have these for logins.
    more_ports = (*range(9092, 9099), 9194, 9196)

    def __init__(self) -> None:
        self._clusters = Connections[Cluster]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Refuse a URL without a topic, or with a login of another kind."""
        if not _TOPIC.fullmatch(path.replace("$type", "a")):
            raise Fault("url", say("must name a topic: …/orders"))
        if options.get("sasl_mechanism", MECHANISMS[0]) not in MECHANISMS:
            known = ", ".join(MECHANISMS)
            raise Fault("url", say("has another sasl_mechanism than {known}", known=known))

    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Write all records to the partitions of their keys."""
        cluster = self._clusters.take(place, lambda: Cluster(place, is_encrypted=self.is_encrypted(place)))
        try:
            leaders = cluster.leaders({_topic_of(place.path, record) for record in records}, budget)
            _write(cluster, _divided(place.path, records, leaders, results), results, budget)
        except BaseException:
            cluster.close()  # late answers would settle the next batch
            raise
        self._clusters.give_back(place, cluster)

    def failure(self, error: Exception) -> Failure | None:
        """Return what an error of Kafka's means."""
        if not isinstance(error, errors.KafkaError):
            return None
        result = _result_of(type(error))
        return Failure(result.error, result.detail)


def _topic_of(pattern: str, record: Record) -> str:
    """Return the topic of an event. Event types can contain `/` and `:`, but topic names cannot."""
    return record.named(pattern).replace("/", "_").replace(":", "_")


def _divided(
    topics: str,
    records: Sequence[Record],
    leaders: Mapping[str, tuple[Target, ...] | type[Exception]],
    results: dict[int, AttemptResult],
) -> Iterable[_Partition]:
    """Return the partitions with their records; those without a topic have a result already."""
    partitions: dict[tuple[str, int], _Partition] = {}
    for position, record in enumerate(records):
        topic = _topic_of(topics, record)
        led = leaders.get(topic, errors.UnknownTopicOrPartitionError)
        if not isinstance(led, tuple):
            results[position] = _result_of(led)
            continue
        number = (murmur2(record.key.encode()) & 0x7FFFFFFF) % len(led)
        if (topic, number) not in partitions:
            partitions[topic, number] = _Partition(topic, number, led[number])
        partitions[topic, number].waiting.append((position, record))
    return partitions.values()


def _write(
    cluster: Cluster, partitions: Iterable[_Partition], results: dict[int, AttemptResult], budget: Budget
) -> None:
    """Write everything: a batch to each partition at a time, and to all brokers at once."""
    while busy := [each for each in partitions if each.waiting]:
        # All are connected before one gets anything, which the fault of another would not undo.
        connections = {each.leader: cluster.connection(each.leader, budget) for each in busy}
        asked = []
        for leader, connection in connections.items():
            led = {(each.topic, each.number): each for each in busy if each.leader == leader}
            request = _request(led.values(), budget)
            connection.send(request)
            asked.append((connection, request, led))
        for connection, request, led in asked:
            answer = connection.receive(request)
            for topic in answer.responses:
                for each in topic.partition_responses:
                    led.pop((topic.name, each.index)).settle(each, results)
            if led:
                raise errors.KafkaError("a partition has no answer")


def _request(partitions: Iterable[_Partition], budget: Budget) -> ProduceRequest:
    """Return the request that writes the next batch of each partition."""
    Topic = ProduceRequest.TopicProduceData
    by_topic: dict[str, list[Any]] = {}
    for each in partitions:
        data = Topic.PartitionProduceData(index=each.number, records=each.batch())
        by_topic.setdefault(each.topic, []).append(data)
    return ProduceRequest(
        acks=ALL_IN_SYNC,
        timeout_ms=round(budget.left() * 900),  # for the replicas, so that the answer still comes in time
        topic_data=[Topic(name=name, partition_data=data) for name, data in by_topic.items()],
        max_version=9,  # later ones know topics by number
    )


def _headers(record: Record) -> list[tuple[str, bytes]]:
    """Return the headers as the Kafka binding of CloudEvents has them; those of webhooks go beside."""
    attributes = ((f"ce_{name}", value) for name, value in record.attributes.items())
    rows = (("content-type", record.media_type), *attributes, *record.headers)
    return [(name, value.encode()) for name, value in rows]


def _result_of(error: type[Exception]) -> AttemptResult:
    """Return what an error means for the events that it is about."""
    meaning = next(_MEANINGS[kind] for kind in error.__mro__ if kind in _MEANINGS)
    return refused(meaning, getattr(error, "message", None) or "")
