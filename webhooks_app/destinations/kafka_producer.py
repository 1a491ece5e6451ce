"""A `KafkaProducer` that finishes each batch of events within the batch's time limit (its `Budget`)."""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import Any, Final

from kafka import KafkaProducer, TopicPartition, codec, errors
from kafka.net.compat import KafkaNetClient
from kafka.partitioner.default import murmur2

from ..core.extras import get_codec_fix
from ..core.states import AttemptResult
from ..exceptions import OutOfResources
from ..runtime.logs import LogLimiter
from .broker import Record, refused, stored
from .kafka_cluster import Cluster
from .kafka_errors import CLIENT_ID, classify_error

logger = logging.getLogger("webhooks_app.destinations")
_missing_codec_warnings = LogLimiter(seconds=3600)

# Each function returns whether the codec is installed.
CODECS: Final = {
    "gzip": codec.has_gzip,
    "lz4": codec.has_lz4,
    "snappy": codec.has_snappy,
    "zstd": codec.has_zstd,
}
# By default, Kafka accepts a batch of 1,048,588 bytes. Azure Event Hubs limits a request to 1,046,528 bytes.
MAX_BATCH_BYTES: Final = 1_000_000
_UNLIMITED: Final = 2**31 - 1
# After these errors, the partition may have a new leader.
_FAILOVER_ERRORS: Final = frozenset({"connect", "dns", "reset", "target_missing", "tls", "unavailable"})


@dataclass(slots=True)
class _Write:
    """One record, with its index in the batch and the broker that it is sent to."""

    index: int
    record: Record
    partition: TopicPartition
    leader: int


class _Client(KafkaNetClient):  # type: ignore[misc]
    """The network interface of the producer's sender thread."""

    # True while a batch's records are being queued. The sender thread waits, so that it can combine the
    # records into few requests.
    is_collecting = False

    def is_ready(self, node_id: int) -> bool:
        # A broker counts as ready even if its connection is not open yet. If the connection then fails, its
        # records fail with the connection's error instead of a timeout.
        return not self.is_collecting and not self._manager.is_paused(node_id)

    def connection_delay(self, node_id: int) -> float:
        return 50  # With the default of 0 milliseconds, the sender would busy-wait.

    def wakeup(self) -> None:
        if not self.is_collecting:
            super().wakeup()

    def send(self, node_id: int, request: Any, **options: Any) -> Any:
        # The broker can wait for its replicas for 90% of the remaining time (900 ms per second), which leaves
        # time for the response.
        request.timeout_ms = max(1, round((self._manager.budget.deadline - monotonic()) * 900))
        return super().send(node_id, request)


class _KafkaProducer(KafkaProducer):  # type: ignore[misc]
    """A producer that never flushes on exit, because the app retries unfinished events itself."""

    def __init__(self, **config: Any) -> None:
        super().__init__(**config)
        self._unregister_cleanup()
        # The sender combines the batches of several partitions up to this size. A larger one is sent alone.
        self._sender.config["max_request_size"] = MAX_BATCH_BYTES

    def __del__(self) -> None:
        """Do nothing. In a forked child, the sender thread that `close()` waits for does not exist."""

    @classmethod
    def max_usable_produce_magic(cls, api_version: object) -> int:
        # Headers need record format 2, even if the library underestimates a compatible service's version.
        return 2

    def abort(self) -> None:
        self._sender.force_close()


def _choose_codec(compression: str | None) -> str | None:
    """Return the codec, or None if it is missing. kafka-python would reject it, and send nothing."""
    if not compression or CODECS[compression]():
        return compression or None
    if _missing_codec_warnings.allow(compression):
        logger.warning("Events are sent to Kafka without compression. %s", get_codec_fix(compression))
    return None


class Producer:
    """The Kafka producer of one endpoint. Only one thread can use a producer at a time."""

    def __init__(self, cluster: Cluster, compression: str | None) -> None:
        self.cluster = cluster
        self._client = _Client(net=cluster.loop, manager=cluster)
        try:
            self._producer = _KafkaProducer(
                kafka_client=lambda **_: self._client,
                client_id=CLIENT_ID,
                acks="all",
                # The delivery pipeline retries failed events and records the error of each attempt.
                retries=0,
                enable_idempotence=False,
                max_in_flight_requests_per_connection=1,
                batch_size=MAX_BATCH_BYTES,
                compression_type=_choose_codec(compression),
                # The library's limits are disabled. The broker enforces its own size limit, and the batch's
                # `Budget` enforces the time limit.
                max_request_size=_UNLIMITED,
                delivery_timeout_ms=_UNLIMITED,
                max_block_ms=0,
                metrics_enabled=False,
            )
        except BaseException as error:
            cluster.shut_down()
            if type(error) is RuntimeError:  # The sender thread could not be started.
                raise OutOfResources from error
            raise

    def is_quiet(self) -> bool:
        """Return whether the producer is still connected to a broker."""
        return bool(self.cluster.get_connected_nodes())

    def close(self) -> None:
        """Discard unsent records, and make the sender thread close the connections and exit."""
        self._producer.abort()

    def write(
        self, records: Sequence[Record], topics: Sequence[str], results: dict[int, AttemptResult]
    ) -> None:
        """Write each record to its topic. A failure affects only the records of the same partition."""
        # `cluster.cluster` is kafka-python's cache of the cluster's metadata.
        self.cluster.refresh(topics, force=self.cluster.cluster.need_update and self.is_quiet())
        writes = self._route(dict(enumerate(records)), topics, results)
        self._send(writes, results)
        failed = {each.index: each for each in writes if results[each.index].error in _FAILOVER_ERRORS}
        if failed:
            self.cluster.refresh(topics, force=True)
            # Send a failed record again only if its partition now has a different leader.
            rerouted = self._route({index: records[index] for index in failed}, topics, results)
            self._send([each for each in rerouted if each.leader != failed[each.index].leader], results)

    def _route(
        self, records: Mapping[int, Record], topics: Sequence[str], results: dict[int, AttemptResult]
    ) -> list[_Write]:
        """Find the partition and leader of each record. Records without a leader get a failed result."""
        writes, partition_counts = list[_Write](), dict[str, int]()
        for index, record in records.items():
            topic = topics[index]
            try:
                if topic not in partition_counts:
                    partition_counts[topic] = self.cluster.count_partitions(topic)
                # This is the formula of Kafka's default partitioner.
                partition = TopicPartition(
                    topic, (murmur2(record.key.encode()) & 0x7FFFFFFF) % partition_counts[topic]
                )
                leader = self.cluster.get_leader(partition)
                if leader is None:
                    raise errors.LeaderNotAvailableError
                writes.append(_Write(index, record, partition, leader))
            except errors.KafkaError as error:
                self.cluster.cluster.request_update()
                results[index] = refused(*classify_error(error))
        return writes

    def _send(self, writes: Sequence[_Write], results: dict[int, AttemptResult]) -> None:
        """Send records and wait for their results. Raises KafkaTimeoutError if a result is missing."""
        futures = self._enqueue(writes)
        rejected: dict[TopicPartition, list[tuple[_Write, Exception]]] = {}
        interruption: Exception | None = None
        for write, future in zip(writes, futures, strict=True):
            if not future.is_done:
                with suppress(Exception):
                    future.get(self.cluster.budget.seconds_left())
            if not future.is_done:
                interruption = errors.KafkaTimeoutError()
            elif (error := future.exception) is None:
                topic, partition_number = write.partition
                receipt = {"topic": topic, "partition": partition_number, "offset": future.value.offset}
                results[write.index] = stored(receipt)
            elif isinstance(error, OutOfResources):
                interruption = error
            # The library gives a plain KafkaError to valid records that share a batch with an invalid one.
            elif type(error) is errors.KafkaError or classify_error(error).error == "refused":
                rejected.setdefault(write.partition, []).append((write, error))
            else:
                results[write.index] = refused(*classify_error(error))
        if interruption is not None:
            raise interruption
        for group in rejected.values():
            self._isolate_rejected(group, results)

    def _isolate_rejected(
        self, group: Sequence[tuple[_Write, Exception]], results: dict[int, AttemptResult]
    ) -> None:
        """Resend a rejected batch in halves, because one invalid record makes the broker reject the batch."""
        if len(group) == 1:
            ((write, error),) = group
            results[write.index] = refused(*classify_error(error))
            return
        writes, middle = [write for write, _ in group], len(group) // 2
        self._send(writes[:middle], results)
        self._send(writes[middle:], results)

    def _enqueue(self, writes: Sequence[_Write]) -> list[Any]:
        self._client.is_collecting = True
        try:
            return [
                self._producer.send(
                    write.partition.topic,
                    partition=write.partition.partition,
                    key=write.record.key.encode(),
                    value=write.record.body,
                    headers=_build_headers(write.record),
                )
                for write in writes
            ]
        finally:
            self._client.is_collecting = False
            self._client.wakeup()


def _build_headers(record: Record) -> list[tuple[str, bytes]]:
    """Return the headers of the CloudEvents Kafka binding, followed by the webhook headers."""
    attributes = ((f"ce_{name}", value) for name, value in record.attributes.items())
    headers = (("content-type", record.media_type), *attributes, *record.headers)
    return [(name, value.encode()) for name, value in headers]
