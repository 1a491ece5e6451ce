"""The RabbitMQ destination."""

import contextlib
from dataclasses import replace

import pytest

from scripts.services import Server
from tests.support.brokers.conformance import check_tls, errors, event, punctuated_event, send
from tests.support.brokers.rabbitmq import RabbitMQCase
from webhooks_app.core.validation import InvalidValue
from webhooks_app.destinations.rabbitmq import Client
from webhooks_app.destinations.rabbitmq import RabbitMQ as Destination


class TestRabbitMQ(RabbitMQCase):
    def test_type_with_punctuation_is_the_routing_key(self, server: Server):
        self.make(server, "typed")
        with self._client(server) as client:
            client.channel().queue_bind("typed", "amq.topic", "shop:orders/partly-paid.*")
        config = self.config(f"amqp://localhost:{server.port}/?exchange=amq.topic")
        assert errors(send(config, [punctuated_event()])) == [""]
        assert len(self.read(server, "typed")) == 1

    def test_long_routing_key_does_not_fail_the_other_events(self, server: Server):
        config = self.config(self.make(server, "keyed").replace("keyed", "$key"))
        assert errors(send(config, [event(1, key="ü" * 128), event(2, key="keyed")])) == ["refused", ""]

    def test_precondition_other_than_size_is_temporary(self, server: Server):
        config = replace(self.config(self.make(server, "copies")), headers=(("CC", "not a list"),))
        assert errors(send(config, [event(1)])) == ["unavailable"]

    def test_full_queue_is_retried(self, server: Server):
        with self._client(server) as client:
            limits = {"x-max-length": 2, "x-overflow": "reject-publish"}
            client.channel().queue_declare("short", durable=True, auto_delete=False, arguments=limits)
        config = self.config(f"amqp://localhost:{server.port}/?queue=short")
        found = errors(send(config, [event(number) for number in range(5)]))
        assert sorted(set(found)) == ["", "throttled"]

    def test_connection_limit_is_not_a_wrong_login(self, server: Server):
        (sent,) = send(self.config(f"amqp://localhost:{server.port}/full?queue=orders"), [event(1)])
        assert (sent.result.error, sent.result.detail) == ("throttled", "connections")

    def test_large_unroutable_batch(self, server: Server):
        config = self.config(f"amqp://localhost:{server.port}/?queue=nope")
        batch = [event(number, size=20_000) for number in range(200)]
        assert set(errors(send(config, batch))) == {"target_missing"}

    def test_tls(self, server: Server):
        check_tls(
            self,
            server,
            lambda url, port: url.replace("amqp:", "amqps:").replace(f":{server.port}", f":{port}"),
        )


@pytest.mark.parametrize("options", [{}, {"queue": "a", "exchange": "b"}])
def test_url_requires_either_a_queue_or_an_exchange(options: dict[str, str]):
    with pytest.raises(InvalidValue, match="queue or an exchange"):
        Destination().check("", options)


@pytest.mark.parametrize(("wanted", "used"), [(0, 131_072), (600_000_000, 131_072), (65_536, 65_536)])
def test_server_frame_size_is_limited(wanted: int, used: int):
    client = Client.__new__(Client)
    client.channel_max, client.frame_max = 0, 0
    with contextlib.suppress(AttributeError):  # There is no server to send to.
        client._on_tune(0, wanted, 0)
    assert client.frame_max == used
