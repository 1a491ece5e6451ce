"""The NATS and RabbitMQ readers lose nothing. Mocks replace their servers, which `make test` lacks."""

from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from amqp import Message

from tests.support.brokers.reading import OPERATOR, STRUCTURED, event, written
from webhooks_app.topics import nats, rabbitmq, reading
from webhooks_app.topics.claims import CLAIM_DURATION, claim_subscription
from webhooks_app.topics.subscriptions import create_subscription

pytestmark = pytest.mark.django_db


@pytest.fixture
def run_shortest_slice(configure):
    """Return a function that subscribes to a URL, and reads it in a time slice that is already over."""
    configure(DEV_RECEIVERS=True, TOPIC_SOURCES=["nats", "rabbitmq"])

    def run(url):
        create_subscription(OPERATOR, url=url, start="earliest")
        subscription = claim_subscription("default")
        reading.read_topic("default", subscription, stopping=bool, sleep=Mock(), is_time_up=lambda: True)

    return run


@pytest.fixture
def read_queue(run_shortest_slice, monkeypatch):
    """Return a function that reads messages from a RabbitMQ queue, and returns how they were settled."""
    client = Mock(is_counting=False, message_count=0, consumer_count=0)
    client.buffers.has_more = False
    channel = client.channel()
    channel.queue_declare().consumer_count = 0
    monkeypatch.setattr(rabbitmq, "connect_node", Mock())
    monkeypatch.setattr(rabbitmq, "wait_for", lambda *_: False)
    monkeypatch.setattr(rabbitmq, "_CountingClient", lambda *_, **__: client)

    def read(bodies, **properties):
        def consume(_queue, callback, **_):
            for tag, body in enumerate(bodies, 1):
                message = Message(body, content_type=STRUCTURED, **properties)
                message.delivery_info = {"delivery_tag": tag}
                callback(message)

        channel.basic_consume = consume
        run_shortest_slice("amqp://localhost/shop?queue=orders")
        return [each for each in channel.method_calls if each[0] in ("basic_ack", "basic_reject")]

    return read


def test_rejected_rabbitmq_message_is_not_acknowledged(read_queue):
    assert read_queue([b"{", event(0), b"{"]) == [
        call.basic_reject(1, requeue=False),
        call.basic_reject(3, requeue=False),
        call.basic_ack(2, multiple=True),
    ]
    assert written() == [0]


def test_records_that_share_an_id_are_distinct_events(read_queue):
    read_queue([event(0), event(1), event(0)], message_id="same")
    assert written() == [0, 1]


def test_nats_backlog_is_read_after_a_crash(run_shortest_slice, monkeypatch):
    """The server redelivers only after a delay, for which each new reader would wait again."""
    seconds = []
    backlog = [
        SimpleNamespace(
            data=event(n),
            headers={"Content-Type": STRUCTURED},
            reply=f"$JS.ACK.orders.consumer.{deliveries}.{n + 1}.{n + 1}.1790000000000000000.0",
        )
        for n, deliveries in enumerate([2, 2, 1])
    ]
    consumer = Mock(num_ack_pending=2, delivered=None, config=Mock(max_ack_pending=0))

    class Reader(nats._Reader):
        _list_streams = Mock(return_value=["orders"])
        _get_or_create_consumer = Mock(return_value=consumer)
        lag = Mock(return_value=None)
        acknowledge = Mock()

        def _run(self, result):
            return result

        def _pull_messages(self, stream, request):
            return [backlog.pop(0)] if backlog else []

    monkeypatch.setattr(nats, "Connection", Mock())
    monkeypatch.setattr(nats, "_Reader", Reader)
    monkeypatch.setattr(nats, "sleep", seconds.append)
    monkeypatch.setattr(nats, "monotonic", lambda: sum(seconds))
    run_shortest_slice("nats://localhost/orders")
    assert written() == [0, 1, 2]
    assert sum(seconds) >= CLAIM_DURATION.total_seconds()
