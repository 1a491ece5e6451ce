"""Throughput of sending to brokers, compared with HTTPS, and of reading from brokers into the outbox."""

import json
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from unittest.mock import patch
from urllib.parse import urlsplit

import amqp
import redis
from django.conf import settings
from django.test import override_settings

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.throughput import TENANT
from bench.compat import load_internal
from bench.results import Result, at_least
from scripts.servers.processes import ask
from scripts.services import Kafka, Nats, RabbitMQ, Redis, Server
from webhooks_app.actions.access.actor import operator
from webhooks_app.models import Endpoint, EndpointState, TopicSubscription

encrypt_credential = load_internal(
    "destinations.encryption:encrypt_credential", "destinations.sealing:seal_credential"
)
create_subscription = load_internal(
    "topics.subscriptions:create_subscription", "sources.topics.subscriptions:create_subscription"
)

STREAM = "orders"
GUEST = "guest"
CLOUDEVENTS = [{"format": "cloudevents", "source": "/bench", "since": 0.0}]


def compare_with_https(run: Run) -> Iterator[Result]:
    """Send all events to one endpoint of each kind from two processes. HTTPS uses each client in turn."""
    count, url = run.size(10_000, 3_000), run.servers.receiver.endpoint("fast", tls=True)
    https = {}
    for client in ("requests", "curl"):
        with patch.dict(os.environ, BENCH_TRANSPORT=client):
            https[client] = _rate(run, url, count)
        yield Result(f"brokers_https_{client}", https[client])
    for name, start_broker in BROKERS.items():
        with ExitStack() as stack:
            metrics = _rate(run, start_broker(stack), count)
        for client, other in https.items():
            metrics[f"times_{client}"] = round(metrics["deliveries_per_s"] / other["deliveries_per_s"], 2)
        yield Result(f"brokers_{name}", metrics, tuple(at_least(f"times_{client}", 2.3) for client in https))


def topics(run: Run) -> Iterator[Result]:
    """Consume the events that an endpoint published to a topic. The same worker fans them out."""
    count = run.size(10_000, 3_000)
    for name, start_broker in BROKERS.items():
        with ExitStack() as stack:
            url = start_broker(stack)
            _rate(run, url, count)
            with patch.dict(os.environ, BENCH_TOPICS=name):
                metrics = _reading_rate(run, name, url, count)
        yield Result(f"topics_{name}", metrics, (at_least("events_per_s", 2_000),))


def _redis(stack: ExitStack) -> str:
    """Create a stream in a separate Redis, because the shared one is flushed before each benchmark."""
    server = stack.enter_context(Redis())
    with redis.Redis.from_url(server.url) as client:
        client.xgroup_create(STREAM, "readers", mkstream=True)
    return _url(server, f"redis://redis.bench:{{}}/{STREAM}")


def _rabbitmq(stack: ExitStack) -> str:
    server = stack.enter_context(RabbitMQ())
    with amqp.Connection(f"127.0.0.1:{server.port}") as client:
        client.channel().queue_declare(STREAM, durable=True, auto_delete=False)
    return _url(server, f"amqp://rabbit.bench:{{}}/?queue={STREAM}")


def _nats(stack: ExitStack) -> str:
    server = stack.enter_context(Nats())
    config = json.dumps({"name": STREAM, "subjects": [STREAM]})
    command = f"PUB $JS.API.STREAM.CREATE.{STREAM} {len(config)}\r\n{config}\r\n"
    ask(server.port, f'CONNECT {{"verbose":false}}\r\n{command}'.encode())
    return _url(server, f"nats://nats.bench:{{}}/{STREAM}")


def _kafka(stack: ExitStack) -> str:
    """Create a topic in a mock cluster. This measures the producer's cost, not Kafka's capacity."""
    server = stack.enter_context(Kafka())
    server.send_command("topic", STREAM, 8)  # The mock retains 5 MB per partition.
    server.send_command("advertise", 1, "kafka.bench", server.port)
    return _url(server, f"kafka://kafka.bench:{{}}/{STREAM}")


BROKERS = {"redis": _redis, "rabbitmq": _rabbitmq, "nats": _nats, "kafka": _kafka}


def _url(server: Server, pattern: str) -> str:
    """Return a destination URL, and allow its port for the worker that starts later."""
    os.environ["BENCH_PORTS"] += f",{server.port}"
    return pattern.format(server.port)


def _rate(run: Run, url: str, count: int) -> dict[str, float]:
    """Measure a worker sending events to one endpoint."""
    with run.stage() as stage:
        (endpoint_id,) = filling.add_endpoints([(TENANT, url)], formats=CLOUDEVENTS)
        if url.startswith("amqp"):
            endpoint = Endpoint.objects.get(pk=endpoint_id)
            encrypted = encrypt_credential(endpoint.public_id, "password", GUEST)
            endpoint.authentication = {"login": {"username": GUEST, "sealed": encrypted}}
            endpoint.save()
        stage.start_worker()
        filling.commit_events([TENANT] * count)
        return stage.measure(count, arrived=lambda: _delivered(endpoint_id))


def _delivered(endpoint_id: int) -> int:
    return int(EndpointState.objects.values_list("delivered", flat=True).get(pk=endpoint_id))


def _reading_rate(run: Run, kind: str, url: str, count: int) -> dict[str, float]:
    """Measure a worker consuming records. The timer starts when it claims the subscription."""
    allowed = {"TOPIC_SOURCES": [kind], "EXTRA_PORTS": [urlsplit(url).port]}
    authentication = {"login": {"username": GUEST, "password": GUEST}} if kind == "rabbitmq" else None
    with run.stage() as stage:
        stage.start_worker()
        with override_settings(WEBHOOKS={**settings.WEBHOOKS, **allowed}):
            actor = operator("command", "bench")
            create_subscription(
                actor, url=url, start="earliest", tenant_id=TENANT, authentication=authentication
            )
        stage.wait(TopicSubscription.objects.exclude(claim=None).exists)
        with stage.profiling():
            started = time.monotonic()
            stage.wait(lambda: _written() >= count, progress=_written)
            seconds = time.monotonic() - started
    return {"events": count, "seconds": round(seconds, 2), "events_per_s": round(count / seconds)}


def _written() -> int:
    return int(TopicSubscription.objects.values_list("events", flat=True).get())
