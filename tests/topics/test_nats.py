"""The NATS JetStream topic source."""

import pytest

from scripts.services import Server
from tests.support.brokers.nats import administrator
from tests.support.brokers.nats_topics import JetStreamCase, publish
from tests.support.brokers.reading import OPERATOR, event, let_claims_lapse, until, worker, written
from webhooks_app.models import OutboxEntry, TopicSubscription
from webhooks_app.topics.subscriptions import delete_subscription

pytestmark = pytest.mark.django_db(transaction=True)


class TestJetStream(JetStreamCase):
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
        publish(server, "headers", headers.replace("|", "\r\n"), [b'{"n":1}'])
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
            publish(server, "below.b", headers, [b'{"n": 1}'])
            until(lambda: written() == [1])
        entry = OutboxEntry.objects.get()
        assert (entry.type, entry.subject) == ("a.b", "Bü")
        with administrator(server) as ask:
            assert ask(f"CONSUMER.INFO.below.{subscription.public_id}")["num_ack_pending"] == 0
