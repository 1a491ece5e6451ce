"""The CPU time of pulling and acknowledging events, compared with pushing them.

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

from bench import filling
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
        _consume(server, endpoint.public_id, token, WARM_UP_EVENTS)
        filling.commit_events([TENANT] * events)
        meter = stage.meter()
        server_start = cpu_seconds(server.pid)
        _fan_out(stage)
        _consume(server, endpoint.public_id, token, events)
        used = meter.used()
        server_seconds = cpu_seconds(server.pid) - server_start
    return round((server_seconds + used["product"] + used["postgres"]) / events * 1e6)


def _fan_out(stage: Stage) -> None:
    stage.wake()
    stage.wait(lambda: not OutboxEntry.objects.filter(dispatched_at=None).exists())


def _consume(server: WebServer, endpoint_id: str, token: str, events: int) -> None:
    """Pull and acknowledge the events in full batches, over one connection."""
    headers = {"Host": "localhost", "Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    acknowledged = 0
    with closing(HTTPConnection("127.0.0.1", server.port, timeout=30)) as connection:

        def post(operation: str, body: dict[str, Any]) -> Any:
            connection.request(
                "POST", f"/v1/webhooks/{endpoint_id}/{operation}", json.dumps(body).encode(), headers
            )
            return json.load(connection.getresponse())

        for _ in range(events // BATCH_SIZE):
            ids = [message["id"] for message in post("pull", {"limit": BATCH_SIZE})["data"]]
            acknowledged += len(post("ack", {"ids": ids})["acknowledged"])
    if acknowledged != events:
        raise BenchError(f"Only {acknowledged} of {events} events were acknowledged.")
