"""The Kafka destination."""

import json
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from scripts.services import Kafka, Server, Tansu
from tests.support.brokers.conformance import (
    Conformance,
    Found,
    Tunnel,
    check_tls,
    errors,
    event,
    punctuated_event,
    send,
)
from tests.support.brokers.reading import until
from webhooks_app.core.addresses.ssrf import Refused
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations import kafka_cluster
from webhooks_app.destinations.config import Login
from webhooks_app.destinations.kafka import Kafka as Destination
from webhooks_app.destinations.kafka_cluster import MECHANISMS
from webhooks_app.destinations.kafka_transport import MAX_SCRAM_ITERATIONS
from webhooks_app.destinations.kinds import get_broker_options
from webhooks_app.net.guard import validate_url
from webhooks_app.net.request import NetOptions

from .kafka_logins import Gate

plain = pytest.importorskip("confluent_kafka", reason="not run: confluent-kafka is not installed")
SHOP = Login("shop", "hunter2-x")
# The API key of Produce requests, and Kafka error codes.
PRODUCE = 0
TOO_LARGE, NOT_AUTHORIZED, INVALID_RECORD = 10, 29, 87


class TestKafka(Conformance):
    kind = "kafka"

    @classmethod
    def start(cls) -> Server:
        return Kafka(brokers=1)

    def make(self, server: Server, name: str) -> str:
        server.send_command("topic", name, 1)
        return f"kafka://localhost:{server.port}/{name}"

    def read(self, server: Server, name: str) -> list[Found]:
        client_config = {"bootstrap.servers": f"localhost:{server.port}", "broker.address.family": "v4"}
        client = plain.Consumer(
            {**client_config, "group.id": "tests", "enable.partition.eof": True, "check.crcs": True}
        )
        client.assign([plain.TopicPartition(name, 0, 0)])
        found = []
        while (message := client.poll(10)) and not message.error():
            headers = {key: value.decode() for key, value in message.headers()}
            attributes = {key[3:]: value for key, value in headers.items() if key.startswith("ce_")}
            media_type = headers["content-type"]
            found.append(Found(message.value(), media_type, attributes, headers, message.key().decode()))
        assert message.error().code() == plain.KafkaError._PARTITION_EOF
        client.close()
        return found

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        server.send_command("topic", "secret", 1)
        server.send_command("topic_error", "secret", NOT_AUTHORIZED)
        base_url = f"kafka://localhost:{server.port}"
        return {
            "no such topic": (f"{base_url}/nope", Login(), "target_missing"),
            "another's topic": (f"{base_url}/secret", Login(), "unauthorized"),
            "nobody listens": ("kafka://localhost:1/orders", Login(), "connect"),
        }

    def test_type_with_punctuation_becomes_a_valid_topic(self, server: Server):
        self.make(server, "shop_orders_partly-paid.v_1")
        assert errors(send(self.config(f"kafka://localhost:{server.port}/$type"), [punctuated_event()])) == [
            ""
        ]
        assert len(self.read(server, "shop_orders_partly-paid.v_1")) == 1

    def test_tls(self, server: Server):
        def encrypted(url: str, port: int) -> str:
            server.send_command("advertise", 1, "localhost", port)
            return url.replace("kafka:", "kafka+tls:").replace(f":{server.port}", f":{port}")

        with advertised(server):
            check_tls(self, server, encrypted)

    @pytest.mark.parametrize(
        ("code", "error"), [(TOO_LARGE, "payload_too_large"), (INVALID_RECORD, "refused")]
    )
    def test_rejected_event_is_isolated_by_bisection(self, server: Server, code: int, error: str):
        config = self.config(self.make(server, error))
        batch = [event(number) for number in range(8)]
        # The requests contain all eight events, 0 to 3, 4 to 7, 4 and 5, and then only 4.
        server.send_command("errors", PRODUCE, code, 0, code, code, code)
        assert errors(send(config, batch)) == [""] * 4 + [error] + [""] * 3
        expected = [each.content.body for each in batch if each is not batch[4]]
        assert [each.body for each in self.read(server, error)] == expected

    @pytest.mark.parametrize("denied", [[], ["127.0.0.2/32"]])
    def test_advertised_broker_is_validated(self, server: Server, settings: Any, denied: list[str]):
        url = self.make(server, "elsewhere").replace("localhost", "seed.localhost")
        config = self.config(url, seconds=30 if denied else 4)
        # librdkafka can look up an advertised name itself, so that name must not need a DNS server.
        hosts = {"localhost": ["127.0.0.2"]}
        settings.WEBHOOKS = {**settings.WEBHOOKS, "STATIC_HOSTS": hosts, "DENY_NETWORKS": denied}
        with socket.create_server(("127.0.0.2", 0)) as listener:
            listener.settimeout(0)
            with advertised(server, "localhost", listener.getsockname()[1]):
                (sent,) = send(config, [event(1)])
            if denied:
                assert sent.result.error == "ssrf_blocked"
                with pytest.raises(BlockingIOError):
                    listener.accept()
            else:
                assert sent.result.error == "timeout"
                listener.accept()[0].close()

    def test_advertised_ip_address_is_validated(self, server: Server, settings: Any):
        url = self.make(server, "numeric")
        settings.WEBHOOKS = {**settings.WEBHOOKS, "DENY_NETWORKS": ["127.0.0.2/32"]}
        with closing(Tunnel(server.port)) as tunnel, advertised(server, "127.0.0.1", tunnel.port):
            config = self.config(f"kafka+tls://localhost:{tunnel.port}/numeric", certificates=tunnel.trust)
            assert errors(send(config, [event(1)])) == [""]
        with socket.create_server(("127.0.0.2", 0)) as denied:
            denied.setblocking(False)
            with advertised(server, *denied.getsockname()):
                (sent,) = send(self.config(url), [event(2)])
            with pytest.raises(BlockingIOError):
                denied.accept()
        assert (sent.result.error, explain_failure(sent.result).code) == ("ssrf_blocked", "node_address")
        assert len(self.read(server, "numeric")) == 1

    @pytest.mark.parametrize("mechanism", MECHANISMS)
    def test_logins(self, server: Server, mechanism: str, caplog: pytest.LogCaptureFixture):
        caplog.set_level("DEBUG")
        url = self.make(server, "logins") + f"?sasl_mechanism={mechanism}"
        with gate(server) as guarded:
            url = url.replace(f":{server.port}", f":{guarded.port}")
            for login, expected in (
                (SHOP, ""),
                (Login("shop", "hunter3-x"), "unauthorized"),
                (Login(), "reset"),
            ):
                (sent,) = send(self.config(url, login=login), [event(1)])
                assert sent.result.error == expected
        assert guarded.logins == 2  # One for the bootstrap server, and one for the leader.
        assert "hunter" not in caplog.text

    def test_missing_login_is_explained(self, server: Server):
        url = self.make(server, "anonymous")
        with gate(server) as guarded:
            (sent,) = send(self.config(url.replace(f":{server.port}", f":{guarded.port}")), [event(1)])
        assert explain_failure(sent.result).fix == "Add a username and password to the endpoint."

    def test_scram_username_is_escaped(self, server: Server):
        url = self.make(server, "escaped") + "?sasl_mechanism=SCRAM-SHA-256"
        guarded = Gate(server.port, "CN=3Dshop=2CO=3Dacme", SHOP.password)
        with closing(guarded), advertised(server, port=guarded.port):
            login = Login("CN=shop,O=acme", SHOP.password)
            config = self.config(url.replace(f":{server.port}", f":{guarded.port}"), login=login)
            assert errors(send(config, [event(1)])) == [""]

    def test_client_reauthenticates_before_the_session_expires(self, server: Server):
        url = self.make(server, "lifetime")
        with gate(server, lifetime=1000) as guarded:
            config = self.config(url.replace(f":{server.port}", f":{guarded.port}"), login=SHOP)
            assert errors(send(config, [event(1)])) == [""]
            until(lambda: guarded.logins > 2)
            assert errors(send(config, [event(2)])) == [""]

    def test_scram_iterations_are_limited(self, server: Server):
        url = self.make(server, "costly") + "?sasl_mechanism=SCRAM-SHA-256"
        with gate(server, rounds=MAX_SCRAM_ITERATIONS + 1) as guarded:
            config = self.config(url.replace(f":{server.port}", f":{guarded.port}"), login=SHOP)
            assert errors(send(config, [event(1)])) == ["invalid_response"]

    def test_partitioning_matches_other_clients(self):
        batch = [event(number, key=f"order/{number}") for number in range(40)]
        theirs: dict[bytes, int] = {}
        with Kafka(brokers=3) as cluster:
            cluster.send_command("topic", "spread", 7)
            sent = send(self.config(f"kafka://localhost:{cluster.port}/spread"), batch)
            client_config = {"bootstrap.servers": f"localhost:{cluster.port}", "broker.address.family": "v4"}
            client = plain.Producer({**client_config, "partitioner": "murmur2_random"})
            for each in batch:
                client.produce("spread", b"", each.key, on_delivery=lambda _, it: theirs.update(_place(it)))
            assert client.flush(10) == 0
        ours = [json.loads(each.result.body)["partition"] for each in sent]
        assert ours == [theirs[each.key.encode()] for each in batch]
        assert len(set(ours)) == 7

    def test_number_of_brokers_is_limited(self, monkeypatch: pytest.MonkeyPatch):
        monkeypatch.setattr(kafka_cluster, "MAX_BROKERS", 2)
        with Kafka(brokers=3) as cluster:
            cluster.send_command("topic", "spread", 7)
            config = self.config(f"kafka://localhost:{cluster.port}/spread")
            found = errors(send(config, [event(number) for number in range(40)]))
        assert set(found) == {"", "invalid_response"}


class TestTansu(Conformance):
    """A broker that shares no code with the mock."""

    kind = "kafka"
    read = TestKafka.read

    @classmethod
    def start(cls) -> Server:
        return Tansu()

    def make(self, server: Server, name: str) -> str:
        server.create_topic(name)
        return f"kafka://localhost:{server.port}/{name}"

    def get_misconfigurations(self, server: Server) -> dict[str, tuple[str, Login, str]]:
        return {"no such topic": (f"kafka://localhost:{server.port}/nope", Login(), "target_missing")}


def _place(message: Any) -> dict[bytes, int]:
    return {message.key(): message.partition()}


@contextmanager
def advertised(server: Kafka, host: str = "localhost", port: int | None = None) -> Iterator[None]:
    """Temporarily make the cluster advertise a different broker address."""
    server.send_command("advertise", 1, host, port or server.port)
    try:
        yield
    finally:
        server.send_command("advertise", 1, "localhost", server.port)


@contextmanager
def gate(server: Kafka, **options: int) -> Iterator[Gate]:
    """Require authentication for a cluster."""
    guarded = Gate(server.port, SHOP.username, SHOP.password, **options)
    with closing(guarded), advertised(server, port=guarded.port):
        yield guarded


@pytest.mark.parametrize(
    ("path", "options", "message"),
    [
        ("", {}, "must name a topic"),
        ("a/b", {}, "must name a topic"),
        ("orders.$key", {}, "must name a topic"),
        ("orders", {"sasl_mechanism": "GSSAPI"}, "unsupported sasl_mechanism"),
        ("orders", {"compression": "zip"}, "unsupported compression"),
    ],
)
def test_invalid_url_is_rejected(path: str, options: dict[str, str], message: str):
    Destination().check("orders.$type", {"sasl_mechanism": "PLAIN"})
    with pytest.raises(InvalidValue, match=message):
        Destination().check(path, options)


def test_common_broker_ports_are_allowed():
    options = get_broker_options(Destination(), NetOptions())
    for port in (9092, 9094, 9196):
        assert validate_url(f"kafka+tls://b-1.example.com:{port}/orders", options).port == port
    for url in ("kafka+tls://b-1.example.com:443/orders", "kafka://b-1.example.com/orders"):
        with pytest.raises(Refused):
            validate_url(url, options)
