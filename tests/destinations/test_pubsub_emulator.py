"""The Pub/Sub destination, tested against Google's emulator and read back with Google's client."""

import json
from dataclasses import replace
from urllib.parse import quote

import pytest
from google.auth.credentials import AnonymousCredentials

from scripts.servers.pubsub import PubSubEmulator
from tests.support.brokers.conformance import Conformance, errors, event, send
from tests.support.brokers.pubsub import make_key_file, to_found
from webhooks_app.core.errors.causes import explain_failure
from webhooks_app.core.formats import Content
from webhooks_app.destinations.config import Login

PROJECT = "projects/shop-123"


@pytest.fixture(autouse=True)
def _forbid_default_credentials(monkeypatch):
    """The search for default credentials would contact the metadata server."""
    monkeypatch.setattr("google.auth.default", lambda *_, **__: pytest.fail("default credentials were used"))


def connect(server, name):
    """Return a client that uses REST, because gRPC's threads do not survive the tests that fork."""
    from google import pubsub_v1  # The import is slow, and most runs skip these tests.

    client_class = getattr(pubsub_v1, f"{name}Client")
    transport = client_class.get_transport_class("rest")(
        host=f"127.0.0.1:{server.port}", url_scheme="http", credentials=AnonymousCredentials()
    )
    return client_class(transport=transport)


@pytest.mark.filterwarnings("ignore:The return_immediately flag is deprecated")
class TestEmulator(Conformance):
    kind = "pubsub"
    # The transport is the same as for SQS, whose tests stop and freeze the server.
    test_frozen_server_times_out = None
    test_slowly_responding_server_times_out = None
    test_after_a_crash_the_next_batch_works = None
    # The mock enforces the documented size limit.
    test_oversized_event_does_not_fail_the_others = None

    @classmethod
    def start(cls):
        return PubSubEmulator()

    def login(self):
        return Login(password=make_key_file())

    def url(self, server, name):
        return f"pubsub+http://localhost:{server.port}/{PROJECT}/topics/{quote(name)}"

    def make(self, server, name, **options):
        topic = f"{PROJECT}/topics/{name}"
        with connect(server, "Publisher") as publisher, connect(server, "Subscriber") as subscriber:
            publisher.create_topic({"name": topic, **options})
            subscriber.create_subscription({"name": f"{PROJECT}/subscriptions/{name}", "topic": topic})
        return self.url(server, name)

    def read(self, server, name):
        subscription = f"{PROJECT}/subscriptions/{name}"
        request = {"subscription": subscription, "max_messages": 1_000, "return_immediately": True}
        messages = []
        with connect(server, "Subscriber") as subscriber:
            while batch := subscriber.pull(request).received_messages:
                subscriber.acknowledge(
                    subscription=subscription, ack_ids=[received.ack_id for received in batch]
                )
                messages += [received.message for received in batch]
        messages.sort(key=lambda message: int(message.message_id))
        return [to_found(message.data, message.attributes, message.ordering_key) for message in messages]

    def get_misconfigurations(self, server):
        return {"no such topic": (self.url(server, "nope"), self.login(), "target_missing")}

    def test_ordering_keys_and_receipts(self, server):
        config = self.config(self.make(server, "a.b~c+d_e"))
        messages = [replace(event(number, key=f"ü{number}"), is_ordered=number > 0) for number in range(3)]
        sent = send(config, messages)
        assert len({json.loads(request.result.body)["message_id"] for request in sent}) == 3
        assert [found.key for found in self.read(server, "a.b~c+d_e")] == ["", "ü1", "ü2"]

    def test_event_that_does_not_match_the_schema_fails_alone(self, server):
        definition = {"type": "record", "name": "Event", "fields": [{"name": "id", "type": "string"}]}
        with connect(server, "SchemaService") as client:
            schema = {"type_": "AVRO", "definition": json.dumps(definition)}
            name = client.create_schema(parent=PROJECT, schema_id="event", schema=schema).name
        url = self.make(server, "typed", schema_settings={"schema": name, "encoding": "JSON"})
        valid, invalid = (replace(event(1), content=Content(body)) for body in (b'{"id":"a"}', b'{"id":1}'))
        sent = send(self.config(url), [valid, invalid, valid])
        assert errors(sent) == ["", "refused", ""]
        assert "topic's schema" in explain_failure(sent[1].result, url=url).message
        assert len(self.read(server, "typed")) == 2
