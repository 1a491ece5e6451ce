"""The NATS JetStream topic source."""

import socket
from collections.abc import Sequence

import pytest

from scripts.services import Nats, Server
from tests.destinations.test_nats import administrator
from tests.support.brokers.reading import (
    OPERATOR,
    STRUCTURED,
    Topics,
    event,
    let_claims_lapse,
    until,
    worker,
    written,
)
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import OutboxEntry, TopicSubscription
from webhooks_app.topics.subscriptions import delete_subscription

pytestmark = pytest.mark.django_db(transaction=True)


# The permissions that the documentation lists as required.
USERS = """
authorization { users: [
  { user: admin, password: admin }
  { user: shop, password: hunter2, permissions: { publish: ["$JS.API.>", "$JS.ACK.>"], subscribe: "_INBOX.>" }
  }
] }
"""


class TestJetStream(Topics):
    kind = "nats"
    login = {"username": "shop", "password": "hunter2"}

    @classmethod
    def start(cls) -> Server:
        return Nats(USERS)

    def make(self, server: Server, name: str) -> str:
        with administrator(server) as ask:
            ask(f"STREAM.CREATE.{name}", {"name": name, "subjects": [name, f"{name}.>"]})
        return f"nats://localhost:{server.port}/{name}"

    def add(self, server: Server, name: str, records: Sequence[bytes], media_type: str = STRUCTURED) -> None:
        _publish(server, name, f"Content-Type: {media_type}", records)

    def test_every_matching_stream_is_read(self, server: Server) -> None:
        def add_stream(region: str) -> None:
            with administrator(server) as ask:
                ask(f"STREAM.CREATE.{region}", {"name": region, "subjects": [f"sales.{region}"]})
            self.add(server, f"sales.{region}", [b'{"n":1}'], "application/json")

        add_stream("eu")
        add_stream("us")
        self.subscribe(f"nats://localhost:{server.port}/sales.%3E", event_type="sale.made")
        with worker():
            until(lambda: written() == [1, 1])
            add_stream("asia")
            until(lambda: written() == [1, 1, 1])
        assert TopicSubscription.objects.get().repeats == 0

    def test_recreated_stream_can_reuse_sequence_numbers(self, server: Server) -> None:
        self.subscribe(self.make(server, "recreated"), event_type="sale.made")
        for count in (1, 2):
            self.add(server, "recreated", [b'{"n":1}'], "application/json")
            with worker():
                until(lambda count=count: len(written()) == count)
            with administrator(server) as ask:
                ask("STREAM.DELETE.recreated")
            self.make(server, "recreated")
        assert written() == [1, 1]

    def test_subject_that_is_not_utf8_does_not_block_the_stream(self, server: Server) -> None:
        self.subscribe(self.make(server, "latin") + ".%3E")
        self.add(server, "latin.k\xf6ln", [event(0)])
        with worker():
            until(lambda: bool(written()))
        assert written() == [0]

    def test_attributes_are_found_among_other_headers(self, server: Server) -> None:
        self.subscribe(self.make(server, "headers"))
        headers = "CE-Type:a.b|Status: 503|ce-id: 1|X-ce-type: c.d|Ce-Source: /shop|ce-specversion: 1.0"
        _publish(server, "headers", headers.replace("|", "\r\n"), [b'{"n":1}'])
        with worker():
            until(lambda: written() == [1])
        assert OutboxEntry.objects.get().type == "a.b"

    def test_work_queue_is_in_use_until_its_subscription_is_deleted(self, server: Server) -> None:
        with administrator(server) as ask:
            ask("STREAM.CREATE.work", {"name": "work", "subjects": ["work"], "retention": "workqueue"})
        first = self.subscribe(f"nats://localhost:{server.port}/work")
        with worker():
            until(lambda: TopicSubscription.objects.get().lag == 0)
            second = self.subscribe(first.url)
            until(lambda: TopicSubscription.objects.get(pk=second.pk).error == "in_use")
            delete_subscription(OPERATOR, first)
            let_claims_lapse()
            self.add(server, "work", [event(0)])
            until(lambda: written() == [0])
        assert TopicSubscription.objects.get().events == 1

    def test_wildcard_subject_starting_at_latest(self, server: Server) -> None:
        url = self.make(server, "below")
        self.add(server, "below.a", [event(0)])
        subscription = self.subscribe(f"{url}.%3E", start="latest")
        with worker():
            until(lambda: TopicSubscription.objects.get().lag == 0)
            attributes = {
                "specversion": "1.0",
                "id": "1",
                "source": "/shop",
                "type": "a.b",
                "subject": "B%C3%BC",
            }
            headers = "\r\n".join(f"ce-{name}: {value}" for name, value in attributes.items())
            _publish(server, "below.b", headers, [b'{"n": 1}'])
            until(lambda: written() == [1])
        entry = OutboxEntry.objects.get()
        assert (entry.type, entry.subject) == ("a.b", "Bü")
        with administrator(server) as ask:
            assert ask(f"CONSUMER.INFO.below.{subscription.public_id}")["num_ack_pending"] == 0


def _publish(server: Server, subject: str, headers: str, bodies: Sequence[bytes]) -> None:
    head = f"NATS/1.0\r\n{headers}\r\n\r\n".encode()
    with socket.create_connection(("127.0.0.1", server.port), TIMEOUT_SECONDS) as connection:
        stream = connection.makefile("rb")
        connection.sendall(b'CONNECT {"headers": true, "user": "admin", "pass": "admin"}\r\n')
        connection.sendall(b"SUB stored 1\r\n")
        for body in bodies:
            sizes = f"{len(head)} {len(head) + len(body)}"
            connection.sendall(f"HPUB {subject} stored {sizes}\r\n".encode("latin-1") + head + body + b"\r\n")
        # The stream stores and timestamps a message asynchronously, and then acknowledges it.
        acknowledgments = (line for line in stream if line.startswith(b"{"))
        for _ in bodies:
            assert b'"error"' not in next(acknowledgments)
        stream.close()
