"""Sending to and reading from a Kafka cluster of three brokers, some of which fail."""

import gc
import json
import logging
import socket
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from select import select
from typing import Any

import pytest
from kafka.producer.future import FutureRecordMetadata

from scripts.services import Kafka
from tests.support.brokers import reading
from tests.support.brokers.conformance import Conformance, Tunnel, dripping, errors, event, send
from tests.support.brokers.reading import Topics, until, worker, written
from tests.support.forking import run_in_child
from tests.support.net.relaying import relay
from tests.support.net.servers import Server
from tests.support.plugins.servers import private
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.destinations.config import EndpointConfig, Login
from webhooks_app.destinations.kafka_errors import CLIENT_ID
from webhooks_app.exceptions import ProxyUnavailable
from webhooks_app.models import RefusedRecord, TopicSubscription
from webhooks_app.ops.doctor.flow import check_topics
from webhooks_app.topics import kafka_batches
from webhooks_app.topics import reading as topic_reading

from .kafka_logins import Gate

confluent = pytest.importorskip("confluent_kafka", reason="not run: confluent-kafka is not installed")
uses_database = pytest.mark.django_db(transaction=True)
CODECS = ["gzip", "snappy", "lz4", "zstd"]
# The package and the module of each optional codec. kafka-python's name for the module is that of the codec.
LIBRARIES = {
    "lz4": ("lz4", "lz4.frame"),
    "snappy": ("python-snappy", "snappy"),
    "zstd": ("zstandard", "zstandard"),
}
BATCH = [event(number) for number in range(30)]
DELIVERED = [""] * len(BATCH)
# A test that expects a timeout waits this long. The healthy brokers must respond sooner on a busy machine.
SHORT_TIMEOUT_SECONDS = 6


@pytest.fixture
def cluster(settings: Any) -> Iterator[Kafka]:
    """A cluster whose brokers 1, 2 and 3 lead the partitions 0, 1 and 2 of the topic `orders`."""
    enabled = {"DEV_RECEIVERS": True, "DESTINATIONS": ["kafka"], "TOPIC_SOURCES": ["kafka"]}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **enabled}
    for server in private(lambda: Kafka(brokers=3)):
        server.send_command("topic", "orders", 3)
        for partition in range(3):
            server.send_command("leader", "orders", partition, partition + 1)
        yield server


def url(*ports: int) -> str:
    return f"kafka://{','.join(f'localhost:{port}' for port in ports)}/orders"


def endpoint(address: str, **values: Any) -> EndpointConfig:
    return Conformance().config(address, **values)


def expecting(error: str, config: EndpointConfig) -> EndpointConfig:
    """Return the same endpoint, with a short timeout only if the expected error is a timeout."""
    if error != "timeout":
        return config
    return replace(config, policy=replace(config.policy, total_timeout=SHORT_TIMEOUT_SECONDS))


def fail_over(cluster: Kafka) -> None:
    """Stop broker 1 and move its partition to broker 2."""
    cluster.send_command("down", 1)
    cluster.send_command("leader", "orders", 0, 2)


def client_settings(cluster: Kafka) -> dict[str, Any]:
    return {"bootstrap.servers": f"localhost:{cluster.ports[2]}", "broker.address.family": "v4"}


def consume(cluster: Kafka) -> list[int]:
    """Return the sorted numbers of all stored events, as librdkafka reads them."""
    options = {"group.id": "tests", "enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10}
    numbers, finished = [], set()
    with closing(confluent.Consumer({**client_settings(cluster), **options})) as consumer:
        consumer.assign([confluent.TopicPartition("orders", partition, 0) for partition in range(3)])
        while len(finished) < 3:
            message = consumer.poll(30)
            if message.error():
                finished.add(message.partition())
            else:
                numbers.append(json.loads(message.value())["data"]["n"])
    return sorted(numbers)


def produce(cluster: Kafka, numbers: Iterable[int], *, codec: str = "none", size: int = 500) -> None:
    producer = confluent.Producer({**client_settings(cluster), "compression.type": codec})
    for number in numbers:
        body = reading.event(number, data={"n": number, "text": "x" * size})
        producer.produce("orders", body, partition=number % 3, headers={"content-type": reading.STRUCTURED})
    assert producer.flush(30) == 0


def find_partitions(cluster: Kafka) -> list[int]:
    return [json.loads(each.result.body)["partition"] for each in send(endpoint(url(cluster.port)), BATCH)]


def test_any_seed_host_is_enough(cluster: Kafka):
    fail_over(cluster)
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        address = url(cluster.ports[0], unresponsive.getsockname()[1], cluster.ports[1])
        assert errors(send(endpoint(address), BATCH)) == DELIVERED
    assert consume(cluster) == list(range(30))


@pytest.mark.parametrize("is_connected_to_others", [True, False])
def test_sending_continues_without_the_only_host_in_the_url(cluster: Kafka, is_connected_to_others: bool):
    config = endpoint(url(cluster.port))
    first = BATCH if is_connected_to_others else [BATCH[find_partitions(cluster).index(0)]]
    assert set(errors(send(config, first))) == {""}
    fail_over(cluster)
    assert errors(send(config, BATCH)) == DELIVERED


def test_no_event_is_lost_if_a_broker_stops_while_sending(cluster: Kafka):
    config, pending = endpoint(url(*cluster.ports)), [event(number) for number in range(900)]
    failure = threading.Thread(target=fail_over, args=[cluster])

    def send_next_batch() -> bool:
        batch, pending[:30] = pending[:30], []
        pending.extend(each for each, error in zip(batch, errors(send(config, batch)), strict=True) if error)
        return not pending

    send_next_batch()
    failure.start()
    until(send_next_batch)
    failure.join()
    assert set(consume(cluster)) == set(range(900))


@pytest.mark.parametrize("expected", ["unavailable", "ssrf_blocked", "timeout", "connect"])
def test_failure_affects_only_its_partition(cluster: Kafka, settings: Any, expected: str):
    partitions, config = find_partitions(cluster), endpoint(url(cluster.port))
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_NETWORKS": ["127.0.0.2/32"]}
    with socket.socket() as listener:
        listener.bind(("127.0.0.2" if expected == "ssrf_blocked" else "127.0.0.1", 0))
        if expected != "connect":
            listener.listen()
        if expected == "unavailable":
            cluster.send_command("leader", "orders", 1, -1)
        else:
            host = "127.0.0.2" if expected == "ssrf_blocked" else "localhost"
            cluster.send_command("advertise", 2, host, listener.getsockname()[1])
        sent = send(expecting(expected, config), BATCH)
        assert errors(sent) == [expected if each == 1 else "" for each in partitions]
    cluster.send_command("leader", "orders", 1, 3)
    assert errors(send(config, BATCH)) == DELIVERED
    # Closing the consumer would otherwise wait 45 seconds for its group coordinator.
    cluster.send_command("advertise", 2, "localhost", cluster.ports[1])
    # The producer does not send the failed records later on its own.
    assert len(consume(cluster)) == 90 - partitions.count(1)


def test_every_broker_is_reached_through_the_proxy(cluster: Kafka, settings: Any):
    with closing(Server(relay)) as proxy:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PROXY_URL": f"http://127.0.0.1:{proxy.port}"}
        assert errors(send(endpoint(url(cluster.port)), BATCH)) == DELIVERED
        tunnels = {head.split()[1].decode() for head, _ in proxy.requests if head.startswith(b"CONNECT")}
    assert tunnels == {f"127.0.0.1:{port}" for port in cluster.ports}
    with pytest.raises(ProxyUnavailable):
        send(endpoint(url(cluster.port)), BATCH)


@uses_database
def test_every_broker_is_read_through_the_proxy(cluster: Kafka, settings: Any):
    produce(cluster, range(6))
    with closing(Server(relay)) as proxy:
        settings.WEBHOOKS = {**settings.WEBHOOKS, "PROXY_URL": f"http://127.0.0.1:{proxy.port}"}
        Topics().subscribe(url(cluster.port))
        with worker():
            until(lambda: sorted(written()) == list(range(6)))
        tunnels = {head.split()[1].decode() for head, _ in proxy.requests if head.startswith(b"CONNECT")}
    assert tunnels == {f"127.0.0.1:{port}" for port in cluster.ports}


@uses_database
@pytest.mark.parametrize("expected", ["ssrf_blocked node_address", "timeout wait"])
def test_reader_skips_a_blocked_or_unresponsive_broker(cluster: Kafka, settings: Any, expected: str):
    produce(cluster, range(6))
    denied = ["127.0.0.2/32"] if expected.startswith("ssrf_blocked") else []
    settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_NETWORKS": denied}
    with socket.create_server(("127.0.0.2", 0)) as listener:
        cluster.send_command("advertise", 2, *listener.getsockname())
        listener.settimeout(TIMEOUT_SECONDS)
        Topics().subscribe(url(cluster.port))
        with worker():
            until(lambda: sorted(written()) == [0, 2, 3, 5])
            if not denied:
                # The error must stay the same after the first connection has timed out and been replaced.
                with listener.accept()[0]:
                    until(lambda: bool(select([listener], [], [], 0)[0]))
                TopicSubscription.objects.update(error="")
            until(lambda: TopicSubscription.objects.get().error == expected)
            cluster.send_command("advertise", 2, "localhost", cluster.ports[1])
            until(lambda: sorted(written()) == list(range(6)))
        assert bool(select([listener], [], [], 0)[0]) is not bool(denied)


@uses_database
def test_large_events_are_sent_and_read_with_tls_and_login(cluster: Kafka, caplog: pytest.LogCaptureFixture):
    caplog.set_level("DEBUG", logger="kafka")
    login = {"username": "shop", "password": "hunter2-x"}
    for partition in range(3):
        cluster.send_command("leader", "orders", partition, 1)
    with closing(Gate(cluster.port, **login)) as gate, closing(Tunnel(gate.port)) as tunnel:
        cluster.send_command("advertise", 1, "localhost", tunnel.port)
        address = f"kafka+tls://localhost:{tunnel.port}/orders?sasl_mechanism=SCRAM-SHA-512"
        config = endpoint(address, login=Login(**login), certificates=tunnel.trust)
        batch = [event(number, size=1_200_000) for number in range(3)]
        assert errors(send(config, batch)) == [""] * 3
        Topics().subscribe(address, authentication={"login": login, "ca_certificates": tunnel.trust.trusted})
        with worker():  # The records are not complete CloudEvents, so they are stored as rejected records.
            until(lambda: RefusedRecord.objects.count() == 3)
    assert {row.size for row in RefusedRecord.objects.all()} == {len(batch[0].content.body)}
    logging.getLogger("kafka.cluster").info("Another client")
    assert [each.message for each in caplog.records if each.name.startswith("kafka")] == ["Another client"]


@pytest.mark.parametrize(
    ("data", "expected"),
    [(b"\0\4\0\1", ("invalid_response", "too_large")), (b"\0\1\0\0", ("timeout", "wait"))],
    ids=["oversized", "endless"],
)
def test_limits_apply_to_discovered_brokers(cluster: Kafka, data: bytes, expected: tuple[str, str]):
    with dripping(data) as port:
        cluster.send_command("advertise", 2, "localhost", port)
        sent = send(expecting(expected[0], endpoint(url(cluster.port))), BATCH)
    assert {(each.result.error, each.result.detail) for each in sent} == {("", ""), expected}


@pytest.mark.parametrize("lateness", [0, 5], ids=["either timer", "the library's timer"])
def test_failed_producer_leaves_no_threads(cluster: Kafka, monkeypatch: pytest.MonkeyPatch, lateness: int):
    """The batch's deadline and the library's timeout expire together, and either can be noticed first."""
    get = FutureRecordMetadata.get
    monkeypatch.setattr(FutureRecordMetadata, "get", lambda future, seconds: get(future, seconds + lateness))
    before = set(threading.enumerate())
    with socket.create_server(("127.0.0.1", 0)) as unresponsive:
        cluster.send_command("advertise", 2, "localhost", unresponsive.getsockname()[1])
        assert "timeout" in errors(send(endpoint(url(cluster.port), seconds=1), BATCH))
        until(lambda: not any(CLIENT_ID in each.name for each in set(threading.enumerate()) - before))


def test_forked_child_leaves_the_connections_of_its_parent_intact(cluster: Kafka):
    config = endpoint(url(cluster.port))
    assert errors(send(config, BATCH)) == DELIVERED

    def collect_and_send() -> list[str]:  # pragma: no cover
        gc.collect()
        return errors(send(config, BATCH))

    assert run_in_child(collect_and_send) == DELIVERED
    assert errors(send(config, BATCH)) == DELIVERED
    assert len(consume(cluster)) == 90


@pytest.mark.parametrize("codec", CODECS)
def test_events_are_sent_compressed(cluster: Kafka, codec: str):
    """The mock retains 5 MB per partition, so it would delete some of these events without compression."""
    batch = [event(number, key="a", size=200_000) for number in range(30)]
    assert errors(send(endpoint(f"{url(cluster.port)}?compression={codec}"), batch)) == DELIVERED
    assert consume(cluster) == list(range(30))


def remove_codec(patch: pytest.MonkeyPatch, codec: str) -> str:
    """Make a codec's library unavailable, and return the command that installs it."""
    package, module = LIBRARIES[codec]
    patch.setitem(sys.modules, module, None)
    patch.setattr(f"kafka.codec.{codec}", None)
    return f"pip install {package}"


@pytest.mark.parametrize("codec", LIBRARIES)
def test_events_are_sent_uncompressed_without_the_codec(
    cluster: Kafka, codec: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    command = remove_codec(monkeypatch, codec)
    assert errors(send(endpoint(f"{url(cluster.port)}?compression={codec}"), BATCH)) == DELIVERED
    assert consume(cluster) == list(range(30))
    (message,) = caplog.messages
    assert f"the {codec} codec" in message
    assert command in message


@uses_database
@pytest.mark.parametrize("codec", LIBRARIES)
def test_records_wait_for_a_missing_codec(cluster: Kafka, codec: str, monkeypatch: pytest.MonkeyPatch):
    """Two partitions have readable records before and after a compressed batch. One has no such batch."""
    monkeypatch.setattr("webhooks_app.topics.claims.RETRY_DELAY", timedelta(seconds=0.1))
    produce(cluster, range(6))
    produce(cluster, [6, 7], codec=codec)
    produce(cluster, range(8, 12))
    Topics().subscribe(url(cluster.port))
    extend_claim = topic_reading.extend_claim
    shown_errors = []

    def record_error(*arguments: Any, **fields: Any) -> None:
        extend_claim(*arguments, **fields)
        shown_errors.append(fields["error"])

    with monkeypatch.context() as patch:
        command = remove_codec(patch, codec)
        with worker():
            until(lambda: TopicSubscription.objects.get().error)
            patch.setattr(topic_reading, "extend_claim", record_error)
            until(lambda: len(shown_errors) >= 3)
            (finding,) = check_topics()
            # Reconnecting must not hide the error, or restart the 15 minutes before its alert.
            assert set(shown_errors[:3]) == {f"unsupported_format {codec}"}
    assert command in finding.fix
    assert {6, 7, 9, 10}.isdisjoint(written())
    positions = TopicSubscription.objects.get().positions
    assert all(int(positions.get(partition, 0)) <= 1 for partition in "01")
    with worker():
        until(lambda: sorted(written()) == list(range(12)))
        until(lambda: not TopicSubscription.objects.get().error)
    assert (RefusedRecord.objects.count(), TopicSubscription.objects.get().repeats) == (0, 0)


@uses_database
def test_compressed_records_are_read_within_the_size_limit(cluster: Kafka, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(kafka_batches, "MAX_DECOMPRESSED_BYTES", 20_000)
    produce(cluster, [99], codec="zstd", size=30_000)
    for index, codec in enumerate(CODECS):
        produce(cluster, range(index * 15, index * 15 + 15), codec=codec)
    Topics().subscribe(url(cluster.port))
    with worker():
        until(lambda: sorted(written()) == list(range(60)))
    assert RefusedRecord.objects.get().reason == "is in a batch that is too large when decompressed"


@uses_database
def test_no_record_is_lost_if_a_broker_stops_while_reading(cluster: Kafka):
    Topics().subscribe(url(cluster.port))
    produce(cluster, range(900))
    with worker():
        until(lambda: bool(written()))
        fail_over(cluster)
        produce(cluster, range(900, 930))
        until(lambda: len(written()) == 930)
    for partition in range(3):
        assert [each for each in written() if each % 3 == partition] == list(range(partition, 930, 3))
    assert TopicSubscription.objects.get().repeats == 0


@uses_database
def test_other_partitions_are_read_while_one_has_no_leader(cluster: Kafka):
    produce(cluster, range(6))
    cluster.send_command("down", 1)
    cluster.send_command("leader", "orders", 0, -1)
    Topics().subscribe(url(*cluster.ports))
    with worker():
        until(lambda: sorted(written()) == [1, 2, 4, 5])
        until(lambda: TopicSubscription.objects.get().error == "unavailable LEADER_NOT_AVAILABLE")
        produce(cluster, [7])
        until(lambda: 7 in written())
        assert TopicSubscription.objects.get().error, "records from other partitions must not hide the error"
        cluster.send_command("up", 1)
        cluster.send_command("leader", "orders", 0, 1)
        until(lambda: sorted(written()) == [*range(6), 7] and not TopicSubscription.objects.get().error)


@uses_database
@pytest.mark.parametrize(
    ("password", "expected"),
    [
        ("wrong", "unauthorized SASL_AUTHENTICATION_FAILED"),
        ("right", "target_missing UNKNOWN_TOPIC_OR_PARTITION"),
    ],
)
def test_subscription_reports_its_misconfiguration(cluster: Kafka, password: str, expected: str):
    with closing(Gate(cluster.port, "shop", "right")) as gate:
        login = {"username": "shop", "password": password}
        Topics().subscribe(f"{url(gate.port)}-missing", authentication={"login": login})
        with worker():
            until(lambda: TopicSubscription.objects.get().error == expected)
