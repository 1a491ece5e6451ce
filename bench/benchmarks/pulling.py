"""The CPU time of pulling and acknowledging events, compared with pushing them and with plain views.

Both sides count everything that the sender runs: the worker, PostgreSQL and, for pulls, the web server.
Neither counts the customer's program, which is the receiver or the consumer.
"""

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from http.client import HTTPConnection
from statistics import median
from typing import Any

from bench import filling, plain_queue
from bench.benchmarks import Run
from bench.benchmarks.cost import measure_backlog
from bench.benchmarks.latency import TENANT
from bench.processes import PythonProcess
from bench.results import Result, at_most
from bench.stage import BenchError, Stage
from bench.usage import cpu_seconds
from scripts.servers.processes import ask
from webhooks_app import endpoints
from webhooks_app.models import OutboxEntry

BATCH_SIZE = 100
# The worker is warmed up with a similar number of deliveries.
WARM_UP_EVENTS = 1_000


class WebServer(PythonProcess):
    """The REST API in one Gunicorn process, with as many threads as in the Docker image."""

    name = "web"

    def __init__(self, database_url: str) -> None:
        super().__init__()
        self._database_url = database_url

    def environment(self) -> Mapping[str, str]:
        return {**super().environment(), "BENCH_DATABASE_URL": self._database_url}

    def command(self) -> Sequence[str]:
        options = [f"--bind=127.0.0.1:{self.port}", "--threads=8", "--no-control-socket"]
        return [sys.executable, "-m", "gunicorn", "django.core.wsgi:get_wsgi_application()", *options]

    def ready(self) -> bool:
        return bool(ask(self.port, b"GET /v1/webhooks HTTP/1.0\r\nHost: localhost\r\n\r\n"))


def compare_with_push(run: Run) -> Iterator[Result]:
    """Alternate between pushing and pulling a backlog. Both include the fan-out and the database."""
    events = run.size(10_000, 3_000)
    pushed = []
    pulled = []
    for _ in range(run.size(3, 1)):
        metrics = measure_backlog(run, events)
        pushed.append(metrics["cpu_us_per_delivery"] + metrics["pg_cpu_us_per_delivery"])
        pulled.append(_measure_pull(run, events))
    figures = {
        "events": events,
        "push_cpu_us": median(pushed),
        "pull_cpu_us": median(pulled),
        "cpu_ratio": round(median(pulled) / median(pushed), 2),
    }
    yield Result("pull", figures, (at_most("cpu_ratio", 1.0),))


def _measure_pull(run: Run, events: int) -> int:
    """Return the CPU microseconds per event."""
    with run.stage() as stage, WebServer(stage.url) as server:
        endpoint, _, token = endpoints.create_pull(["*"], TENANT)
        stage.start_worker()
        filling.commit_events([TENANT] * WARM_UP_EVENTS)
        _fan_out(stage)
        _consume(server, f"/v1/webhooks/{endpoint.public_id}", token, WARM_UP_EVENTS)
        filling.commit_events([TENANT] * events)
        meter = stage.meter()
        server_start = cpu_seconds(server.pid)
        _fan_out(stage)
        _consume(server, f"/v1/webhooks/{endpoint.public_id}", token, events)
        used = meter.used()
        server_seconds = cpu_seconds(server.pid) - server_start
    return round((server_seconds + used["product"] + used["postgres"]) / events * 1e6)


def _fan_out(stage: Stage) -> None:
    stage.wake()
    stage.wait(lambda: not OutboxEntry.objects.filter(dispatched_at=None).exists())


def _consume(server: WebServer, path: str, token: str, events: int, *, limit: int = BATCH_SIZE) -> None:
    """Pull and acknowledge the events in full batches, over one connection."""
    headers = {"Host": "localhost", "Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    acknowledged = 0
    with closing(HTTPConnection("127.0.0.1", server.port, timeout=30)) as connection:

        def post(operation: str, body: dict[str, Any]) -> Any:
            connection.request("POST", f"{path}/{operation}", json.dumps(body).encode(), headers)
            return json.load(connection.getresponse())

        for _ in range(events // limit):
            ids = [message["id"] for message in post("pull", {"limit": limit})["data"]]
            acknowledged += len(post("ack", {"ids": ids})["acknowledged"])
    if acknowledged != events:
        raise BenchError(f"Only {acknowledged} of {events} events were acknowledged.")


def compare_with_view(run: Run) -> Iterator[Result]:
    """Alternate between a pull endpoint and plain DRF views, in full batches and with single events."""
    for limit, pulls in ((BATCH_SIZE, run.size(30, 10)), (1, run.size(300, 100))):
        rounds = run.size(5, 1)
        count = limit * pulls
        costs: dict[str, list[float]] = {"app": [], "plain": []}
        with run.stage() as stage, WebServer(stage.url) as server:
            endpoint, _, token = endpoints.create_pull(["*"], TENANT)
            stage.start_worker()
            filling.commit_events([TENANT] * count * (rounds + 1))
            _fan_out(stage)
            plain_queue.fill(token, count * (rounds + 1))
            for _ in range(rounds + 1):
                for name, path in (("app", f"/v1/webhooks/{endpoint.public_id}"), ("plain", "/plain")):
                    meter = stage.meter()
                    server_start = cpu_seconds(server.pid)
                    _consume(server, path, token, count, limit=limit)
                    seconds = cpu_seconds(server.pid) - server_start + meter.used()["postgres"]
                    costs[name].append(seconds / pulls * 1e3)
        app_ms = median(costs["app"][1:])  # The first round warms the server up.
        plain_ms = median(costs["plain"][1:])
        figures = {
            "app_cpu_ms": round(app_ms, 1),
            "plain_cpu_ms": round(plain_ms, 1),
            "cpu_ratio": round(app_ms / plain_ms, 2),
        }
        yield Result(f"pull_view_{limit}", figures, (at_most("cpu_ratio", 2.5),))
