"""Under uWSGI, no request talks to the broker, and events arrive with and without its threads."""

import re
from concurrent.futures import ThreadPoolExecutor

import requests
from kombu import Connection

from tests.e2e.broker import rabbitmq_broker
from tests.e2e.processes import ROOT, UWSGI, Process
from tests.support.timeouts import TIMEOUT_SECONDS


class Uwsgi(Process):
    name = "uwsgi"
    ready_mark = "spawned uWSGI worker"

    def __init__(self, stage, arguments):
        super().__init__(stage.folder, stage.choice, environment={"PYTHONPATH": str(ROOT)})
        self._arguments = arguments

    def command(self):
        options = ["--http-socket=127.0.0.1:0", "--master", "--die-on-term", "--need-app", *self._arguments]
        return [UWSGI, "--module=tests.e2e.wsgi", *options]

    def emit(self, count):
        """Send requests from eight clients, and return the IDs of their events."""
        url = "http://" + re.search(r"bound to TCP address (\S+)", self.text())[1]
        with ThreadPoolExecutor(8) as clients:
            responses = list(
                clients.map(lambda _: requests.get(url, timeout=TIMEOUT_SECONDS).json(), range(count))
            )
        assert not any(response["has_connected"] for response in responses)
        return [response["id"] for response in responses]


def count_messages(broker):
    with Connection(broker.url) as connection:
        return connection.channel().queue_declare(broker.queue, durable=True, auto_delete=False).message_count


def test_requests_do_not_wait_for_the_broker(make_stage, own_rabbitmq):
    """The two servers share one test because RabbitMQ takes six seconds to start."""
    stage = make_stage(rabbitmq_broker(own_rabbitmq.url))
    stage.endpoint()
    threaded = Uwsgi(stage, ["--threads=8"])
    unthreaded = Uwsgi(stage, [])
    for server in (threaded, unthreaded):
        stage.keep(server)
        server.start()
    events = threaded.emit(16)
    stage.until(lambda: count_messages(stage.broker), "a wake-up message is published")
    events += unthreaded.emit(16)
    stage.worker(concurrency=1)
    with own_rabbitmq.frozen():
        events += threaded.emit(16) + unthreaded.emit(16)
    stage.settle()
    # No later request follows this event.
    events += unthreaded.emit(1)
    stage.settle()
    assert {post.event_id for post in stage.receiver.posts} == set(events)
