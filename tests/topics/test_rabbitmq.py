"""The RabbitMQ topic source, for queues and streams."""

import json
import re
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import amqp
import pytest
from django.db import OperationalError

from scripts.services import RabbitMQ, Server
from tests.support.brokers.reading import STRUCTURED, Topics, event, let_claims_lapse, until, worker, written
from webhooks_app.events import record_drafts
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import RefusedRecord, TopicSubscription
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.reading import read_topic

pytestmark = pytest.mark.django_db(transaction=True)


QUORUM = {"x-queue-type": "quorum"}


class UndecodableMessage(amqp.Message):
    """Replaces placeholders with values that other clients send and py-amqp cannot write."""

    def _serialize_properties(self) -> bytes:
        data = super()._serialize_properties().replace(b"BYTES", b"\xff" * 5)
        return data.replace(b"S\0\0\0\4TIME", b"T" + (1_790_000_000_000).to_bytes(8))


def publish(server: Server, queue: str, messages: Sequence[amqp.Message]) -> None:
    with _client(server) as client:
        channel = client.channel()
        for message in messages:
            channel.basic_publish_confirm(message, "", queue)


def dead_letter_to(queue: str) -> dict[str, str]:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def count_messages(server: Server, queue: str) -> int:
    with _client(server) as client:
        return int(client.channel().queue_declare(queue, passive=True).message_count)


class TestQueues(Topics):
    kind = "rabbitmq"
    login = {"username": "guest", "password": "guest"}

    @classmethod
    def start(cls) -> Server:
        return RabbitMQ()

    def make(self, server: Server, name: str, arguments: dict[str, Any] | None = None) -> str:
        with _client(server) as client:
            client.channel().queue_declare(name, durable=True, auto_delete=False, arguments=arguments)
        return f"amqp://localhost:{server.port}/?queue={name}"

    def add(self, server: Server, name: str, records: Sequence[bytes], media_type: str = STRUCTURED) -> None:
        with _client(server) as client:
            channel = client.channel()
            channel.confirm_select()
            for record in records:
                message = amqp.Message(record, content_type=media_type, delivery_mode=2)
                channel._basic_publish(message, "", name)
            channel.queue_declare(name, passive=True)

    def test_deleted_queue_is_not_read_as_empty(self, server: Server, caplog: Any, monkeypatch: Any) -> None:
        monkeypatch.setattr("webhooks_app.topics.reading.CHECK_INTERVAL_SECONDS", 3_600)
        self.subscribe(self.make(server, "deleted"))
        self.add(server, "deleted", [event(0)])
        with worker(), _client(server) as client:
            until(lambda: written() == [0])
            client.channel().queue_delete("deleted")
            until(lambda: "(unavailable consumer_cancelled)" in caplog.text)

    def test_undecodable_properties_do_not_block_the_queue(self, server: Server) -> None:
        url = self.make(server, "properties", QUORUM)
        properties: list[dict[str, Any]] = [
            {"application_headers": {"a": 1, "sent": "TIME", "b": [1.5, None, True]}, "delivery_mode": 2},
            {"application_headers": {"nested": {"sent": "TIME"}}},
            {"application_headers": {"BYTES": "BYTES"}},
            {"message_id": "BYTES", "correlation_id": "BYTES"},
            {"application_headers": {"cloudEvents_time": "TIME"}},
            {},
        ]
        messages = [
            UndecodableMessage(event(n), content_type=STRUCTURED, **p) for n, p in enumerate(properties)
        ]
        publish(server, "properties", messages)
        self.subscribe(url)
        with worker():
            until(lambda: 5 in written())
        assert written() == [0, 1, 2, 3, 5]
        assert RefusedRecord.objects.get().reason == "has a header that cannot be decoded: cloudEvents_time"

    def test_reused_message_id_with_another_body_is_another_event(self, server: Server) -> None:
        self.subscribe(self.make(server, "reused"), event_type="order.changed")
        publish(server, "reused", [amqp.Message(b'{"n":%d}' % n, message_id="7") for n in (0, 1, 1, 2)])
        with worker():
            until(lambda: 2 in written())
        assert written() == [0, 1, 2]

    @pytest.mark.parametrize("queue_type", ["classic", "quorum"])
    def test_queue_with_another_consumer_is_in_use(self, server: Server, queue_type: str) -> None:
        self.subscribe(self.make(server, queue_type, {"x-queue-type": queue_type}))
        with _client(server) as other:
            other.channel().basic_consume(queue_type)
            with worker():
                until(lambda: TopicSubscription.objects.get().error == "in_use")
                assert TopicSubscription.objects.get().claim is None

    def test_consumer_that_joins_later_is_reported(self, server: Server) -> None:
        self.subscribe(self.make(server, "joined", QUORUM))
        publish(server, "joined", [amqp.Message(event(0), content_type=STRUCTURED)])
        with worker(), _client(server) as other:
            until(lambda: written() == [0])
            other.channel().basic_consume("joined")
            until(lambda: TopicSubscription.objects.get().error == "in_use")
            assert TopicSubscription.objects.get().claim is not None

    @pytest.mark.parametrize("queue_type", ["classic", "quorum"])
    def test_single_active_consumer_queue_is_read(self, server: Server, queue_type: str) -> None:
        name = f"single-{queue_type}"
        self.subscribe(
            self.make(server, name, {"x-queue-type": queue_type, "x-single-active-consumer": True})
        )
        publish(server, name, [amqp.Message(event(0), content_type=STRUCTURED)])
        with worker():
            until(lambda: written() == [0])
            assert TopicSubscription.objects.get().error == ""

    @pytest.mark.parametrize("queue_type", ["classic", "quorum"])
    def test_rejected_messages_are_dead_lettered(self, server: Server, queue_type: str) -> None:
        """This includes messages that another queue has dead-lettered, as a delay queue does."""
        name = f"rejecting-{queue_type}"
        self.make(server, f"{name}-dead")
        self.make(server, f"{name}-delay", {"x-message-ttl": 0, **dead_letter_to(name)})
        url = self.make(server, name, {"x-queue-type": queue_type, **dead_letter_to(f"{name}-dead")})
        self.add(server, name, [b"1", event(0), b"2", event(1), b"3"])
        self.add(server, f"{name}-delay", [b"4"])
        self.subscribe(url)
        with worker():
            until(lambda: count_messages(server, f"{name}-dead") == 4)
        with _client(server) as client:
            channel = client.channel()
            assert sorted(channel.basic_get(f"{name}-dead").body for _ in range(4)) == [
                b"1",
                b"2",
                b"3",
                b"4",
            ]
        assert (written(), count_messages(server, name)) == ([0, 1], 0)

    @pytest.mark.parametrize("queue_type", ["classic", "quorum"])
    def test_rejected_message_does_not_circle(self, server: Server, queue_type: str) -> None:
        name = f"circle-{queue_type}"
        self.make(server, f"{name}-retry", {"x-message-ttl": 0, **dead_letter_to(name)})
        self.subscribe(
            self.make(server, name, {"x-queue-type": queue_type, **dead_letter_to(f"{name}-retry")})
        )
        self.add(server, name, [b"1"])
        with worker():
            until(lambda: TopicSubscription.objects.get().refused >= 2)
            for number in range(3):
                self.add(server, name, [event(number)])
                until(lambda number=number: number in written())  # type: ignore[misc]
        assert (TopicSubscription.objects.get().refused, count_messages(server, name)) == (2, 0)

    def test_policy_in_the_manual_keeps_rejected_messages(self, server: RabbitMQ) -> None:
        page = (Path(__file__).parents[2] / "docs/howto/topics.md").read_text()
        (example,) = re.findall(r"```bash\nrabbitmqctl (set_policy.*?)```", page, re.DOTALL)
        arguments = shlex.split(
            example.replace("\\\n", "").replace("-p vhost", "-p /").replace("orders", "kept")
        )
        self.make(server, "kept.rejected")
        self.subscribe(self.make(server, "kept"))
        server.run([str(Path(server.program).with_name("rabbitmqctl")), "-n", server.node, *arguments])
        self.add(server, "kept", [b"{}"], "application/json")
        with worker():
            until(lambda: count_messages(server, "kept.rejected") == 1)

    def test_time_slices_do_not_exhaust_the_delivery_limit(self, server: Server, monkeypatch: Any) -> None:
        monkeypatch.setattr("webhooks_app.topics.rabbitmq.TARGET_TRANSACTION_BYTES", 1_000)
        url = self.make(server, "limited", {**QUORUM, "x-delivery-limit": 2})
        publish(server, "limited", [amqp.Message(event(n), content_type=STRUCTURED) for n in range(100)])
        self.subscribe(url)
        for _ in range(15):
            let_claims_lapse()
            subscription = claim_subscription("default")
            assert subscription is not None
            read_topic(
                "default", subscription, stopping=lambda: 99 in written(), sleep=bool, is_time_up=lambda: True
            )
        assert written() == list(range(100))

    def test_database_error_during_a_stop_repeats_no_large_message(self, server, monkeypatch):
        url = self.make(server, "large")
        bodies = [json.dumps({"n": n, "padding": "x" * 200_000}).encode() for n in range(40)]
        self.add(server, "large", bodies, "application/json")
        self.subscribe(url, event_type="order.changed")
        transactions = []

        def fail_the_second_transaction(*arguments):
            transactions.append(arguments)
            if len(transactions) == 2:
                raise OperationalError
            return record_drafts(*arguments)

        monkeypatch.setattr("webhooks_app.topics.store.record_drafts", fail_the_second_transaction)
        subscription = claim_subscription("default")
        read_topic("default", subscription, stopping=lambda: len(transactions) == 2, sleep=bool)
        let_claims_lapse()
        with worker():
            until(lambda: 39 in written())
        assert written() == list(range(40))

    def test_queue_cannot_start_at_latest(self, server: Server) -> None:
        with pytest.raises(InvalidRequest, match="from: must be earliest"):
            self.subscribe(self.make(server, "latest"), start="latest")

    def test_content_encoding_is_ignored(self, server: Server) -> None:
        url = self.make(server, "encoded")
        with _client(server) as client:
            body = event(0, subject="\ud800")
            message = amqp.Message(body, content_type=STRUCTURED, content_encoding="unicode_escape")
            client.channel().basic_publish(message, "", "encoded")
        self.add(server, "encoded", [event(1)])
        self.subscribe(url)
        with worker():
            until(lambda: written() == [1])
        assert bytes(RefusedRecord.objects.get().body) == body

    @pytest.mark.parametrize("start", ["earliest", "latest"])
    def test_stream_is_read_and_resumed(self, server: Server, start: str) -> None:
        """Reading resumes after the stored offset."""
        name = f"log-{start}"
        with _client(server) as client:
            client.channel().queue_declare(
                name, durable=True, auto_delete=False, arguments={"x-queue-type": "stream"}
            )
        # Wait for confirmations, because a message gets its timestamp when the stream stores it.
        publish(server, name, [amqp.Message(event(n), content_type=STRUCTURED) for n in (0, 1)])
        later = time.time() + 1  # Stream timestamps have a resolution of one second.
        until(lambda: time.time() > later)
        subscription = self.subscribe(f"amqp://localhost:{server.port}/?stream={name}", start=start)
        for number in (2, 3):
            with worker():
                self.add(server, name, [event(number)])
                until(lambda number=number: number in written())  # type: ignore[misc]
        assert written() == list(range(0 if start == "earliest" else 2, 4))
        subscription.refresh_from_db()
        assert (subscription.positions, subscription.repeats) == ({"": "3"}, 0)


def _client(server: Server) -> amqp.Connection:
    client = amqp.Connection(f"127.0.0.1:{server.port}", userid="guest", password="guest")
    client.connect()
    return client
