"""Create and fill the Kafka topics that a subscription reads."""

from collections.abc import Sequence

import pytest

from scripts.services import Kafka, Server
from tests.support.brokers.reading import STRUCTURED, Topics

plain = pytest.importorskip("confluent_kafka", reason="not run: confluent-kafka is not installed")


class KafkaCase(Topics):
    kind = "kafka"
    persists = False

    @classmethod
    def start(cls) -> Server:
        return Kafka(brokers=2)

    def make(self, server: Server, name: str, partitions: int = 1) -> str:
        server.send_command("topic", name, partitions)
        return f"kafka://localhost:{server.port}/{name}"

    def add(self, server: Server, name: str, records: Sequence[bytes], media_type: str = STRUCTURED) -> None:
        client = plain.Producer(
            {"bootstrap.servers": f"localhost:{server.port}", "broker.address.family": "v4"}
        )
        for number, record in enumerate(records):
            client.produce(name, record, key=str(number % 7), headers={"content-type": media_type})
        assert client.flush(30) == 0
