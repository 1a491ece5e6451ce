"""The Kafka destination. An event is delivered once all in-sync replicas have stored it.

The URL is `kafka+tls://host1,host2/topic`, with the optional parameters `sasl_mechanism` and `compression`.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from kafka.errors import KafkaError

from ..core.states import AttemptResult
from ..core.text.texts import translatable
from ..core.validation import InvalidValue
from ..net.responses import Failure
from ..net.sockets import Budget
from .broker import MAX_SEED_HOSTS, Broker, Connections, Place, Record
from .kafka_cluster import MECHANISMS, Cluster
from .kafka_errors import classify_error, suppress_library_logs
from .kafka_producer import CODECS, Producer

_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")


class Kafka(Broker):
    """Write each event to the partition that Kafka's default partitioner chooses for its key."""

    kind = "kafka"
    ports = {"kafka+tls": 9093, "kafka": 9092}
    plain = ("kafka",)
    options = ("compression", "sasl_mechanism")
    max_hosts = MAX_SEED_HOSTS
    # Brokers on one machine use consecutive ports from 9092. Amazon MSK also uses 9194 and 9196.
    more_ports = (*range(9092, 9099), 9194, 9196)

    def __init__(self) -> None:
        self._producers = Connections[Producer]()

    def check(self, path: str, options: Mapping[str, str]) -> None:
        """Validate the topic and the options. Raises InvalidValue."""
        # "a" stands in for the event type, which replaces `$type` when an event is sent.
        if not _TOPIC.fullmatch(path.replace("$type", "a")):
            raise InvalidValue("url", translatable("must name a topic: …/orders"))
        if options.get("sasl_mechanism", MECHANISMS[0]) not in MECHANISMS:
            known = ", ".join(MECHANISMS)
            raise InvalidValue(
                "url", translatable("has an unsupported sasl_mechanism; valid values: {known}", known=known)
            )
        if "compression" in options and options["compression"] not in CODECS:
            known = ", ".join(CODECS)
            raise InvalidValue(
                "url", translatable("has an unsupported compression; valid values: {known}", known=known)
            )

    @suppress_library_logs()
    def send(
        self, place: Place, records: Sequence[Record], results: dict[int, AttemptResult], budget: Budget
    ) -> None:
        """Write all records to the partitions of their keys."""
        topics = [_get_topic(place.path, record) for record in records]

        def create_producer() -> Producer:
            cluster = Cluster(place, topics, budget, is_encrypted=self.is_encrypted(place))
            return Producer(cluster, place.options.get("compression"))

        producer = self._producers.take(place, create_producer)
        producer.cluster.budget = budget
        try:
            producer.write(records, topics, results)
        except BaseException:
            producer.close()  # Pending records must not be sent after their attempt has ended.
            raise
        if any(result.error in ("timeout", "unauthorized") for result in results.values()):
            producer.close()  # The next attempt reconnects, and logs in with the current credentials.
        else:
            self._producers.give_back(place, producer)

    def failure(self, error: Exception) -> Failure | None:
        """Classify a Kafka error."""
        return classify_error(error) if isinstance(error, KafkaError) else None


def _get_topic(pattern: str, record: Record) -> str:
    """Return an event's topic. `/` and `:` become `_`, because topic names cannot contain them."""
    return record.named(pattern).replace("/", "_").replace(":", "_")
