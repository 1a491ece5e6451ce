"""Continue from a NATS consumer and Kafka offsets that version 0.2.0 created."""

import json
import subprocess

import pytest

from scripts.services import Kafka, Nats
from tests.support.brokers.kafka_topics import KafkaCase
from tests.support.brokers.nats_topics import JetStreamCase
from tests.support.plugins.servers import private

from .releases import RELEASES, ROOT, run_module


@pytest.fixture
def release(tmp_path):
    """The source of 0.2.0. Its code has to run, because a consumer is stored in the broker."""
    command = ["git", "archive", RELEASES["0.2.0"], "webhooks_app"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("not run, optional: the git history does not include version 0.2.0")
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=archive.stdout, check=True)
    return tmp_path


@pytest.fixture
def nats():
    yield from private(Nats)


@pytest.fixture
def kafka():
    yield from private(Kafka)


def test_every_record_becomes_one_event_across_a_crash_and_an_upgrade(release, nats, kafka):
    streams, topics = JetStreamCase(), KafkaCase()
    urls = streams.make(nats, "orders"), topics.make(kafka, "orders", partitions=3)

    def publish_and_read(source, numbers):
        records = [b'{"n":%d}' % number for number in numbers]
        streams.add(nats, "orders", records, "application/json")
        topics.add(kafka, "orders", records, "application/json")
        arguments = "tests.compat.read_topics", str(numbers.stop), *urls
        return json.loads(run_module(*arguments, source=source, database_url=f"sqlite:///{release}/db"))

    assert publish_and_read(release, range(40)) == [{"numbers": [*range(40)], "error": "", "repeats": 0}] * 2
    from_nats, from_kafka = publish_and_read(ROOT, range(40, 60))
    # Only the first batch of 32 messages was acknowledged.
    assert from_nats == {"numbers": [*range(60)], "error": "", "repeats": 8}
    assert from_kafka == {"numbers": [*range(60)], "error": "", "repeats": 0}
