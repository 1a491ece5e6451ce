"""A comparison with django-webhook2, which sends each delivery from its own Celery task.

Both packages use the same servers, event data and number of worker processes. The first run installs
django-webhook2 from PyPI into `.tools/django-webhook2`.
"""

import contextlib
import json
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from django.db import connection

from bench import filling, sample
from bench.processes import ROOT, Worker
from bench.results import Result
from bench.rows import Run
from bench.rows.cost import measure_steady
from bench.rows.latency import TENANT
from bench.stage import BenchError, Stage
from bench.usage import cpu_per_event
from scripts import setup

VENV = ROOT / ".tools" / "django-webhook2"
PYTHON = str(VENV / "bin" / "python")
PER_SECOND = 20
WARM_UP_EVENTS = 100
# Takes the number of events and their rate, and returns the emitter's CPU seconds.
Emit = Callable[[int, int], float]


class PeerWorker(Worker):
    """A Celery worker in the environment of django-webhook2."""

    def environment(self) -> Mapping[str, str]:
        return {**super().environment(), "DJANGO_SETTINGS_MODULE": "bench.peer.settings"}

    def command(self) -> Sequence[str]:
        _, *arguments = super().command()
        return [PYTHON, *arguments]


def compare_with_peer(run: Run) -> Iterator[Result]:
    """Measure both packages on a backlog and at 20 events per second."""
    _install_peer()
    events, seconds = run.size(5_000, 500), run.size(15, 4)
    yield Result("django_webhook2_backlog", _combine(_app_backlog(run, events), _peer_backlog(run, events)))
    app, peer = measure_steady(run, PER_SECOND, seconds), _peer_steady(run, PER_SECOND * seconds)
    yield Result("django_webhook2_20_per_s", _combine(app, peer))


def _install_peer() -> None:
    requirements = str(ROOT / "bench" / "peer" / "requirements.txt")
    try:
        setup.install_project(setup.make_venv(VENV), "-r", requirements, *setup.CONSTRAINTS, groups=())
    except SystemExit as error:
        raise BenchError(f"Could not install django-webhook2: {error}") from None


def _combine(app: dict[str, Any], peer: dict[str, Any]) -> dict[str, Any]:
    """Return the metrics of both packages. Each ratio is this app's value divided by the peer's."""
    return {
        **app,
        **{f"peer_{key}": value for key, value in peer.items()},
        **{f"{key}_ratio": round(value / peer[key], 3) for key, value in app.items() if peer[key]},
    }


def _app_backlog(run: Run, events: int) -> dict[str, Any]:
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker()
        meter, started = stage.meter(), time.process_time()
        filling.commit_events([TENANT] * events)
        emitter_seconds = time.process_time() - started
        rate = stage.measure(events)["deliveries_per_s"]
        return {"deliveries_per_s": rate, **cpu_per_event(meter.used(), emitter_seconds, events)}


def _peer_backlog(run: Run, events: int) -> dict[str, Any]:
    with run.stage() as stage, _start_peer(stage) as emit:
        meter, sessions = stage.meter(), _count_sessions()
        with stage.worker.frozen():
            emitter_seconds = emit(events, 0)
        started = time.monotonic()
        _wait_until_recorded(stage, events)
        return {
            "deliveries_per_s": round(events / (time.monotonic() - started)),
            **cpu_per_event(meter.used(), emitter_seconds, events),
            # A value near zero confirms that the worker reuses its database connections.
            "new_sessions": _count_sessions() - sessions,
        }


def _peer_steady(run: Run, events: int) -> dict[str, Any]:
    with run.stage() as stage, _start_peer(stage) as emit:
        meter = stage.meter()
        emitter_seconds = emit(events, PER_SECOND)
        _wait_until_recorded(stage, events)
        metrics, stats = cpu_per_event(meter.used(), emitter_seconds, events), stage.receiver.stats("fast")
    return {**metrics, "p50_ms": stats["p50_ms"], "p95_ms": stats["p95_ms"]}


@contextlib.contextmanager
def _start_peer(stage: Stage) -> Iterator[Emit]:
    """Start and warm up the peer's worker and emitter."""
    stage.add_worker(PeerWorker(stage.url, processes=2))
    url = f"http://127.0.0.1:{stage.receiver.port}/fast/0/"
    with subprocess.Popen(
        [PYTHON, "-m", "bench.peer.emitter", url, json.dumps(sample.data())],
        env=stage.worker.environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:

        def emit(count: int, per_second: int) -> float:
            print(count, per_second, file=process.stdin, flush=True)
            if process.stdout is None or not (line := process.stdout.readline()):
                raise BenchError("The django-webhook2 emitter failed. See its output above.")
            return float(line)

        emit(WARM_UP_EVENTS, 0)
        _wait_until_recorded(stage, WARM_UP_EVENTS)
        filling.analyze()
        stage.servers.checkpoint()
        stage.receiver.reset()
        yield emit


def _wait_until_recorded(stage: Stage, events: int) -> None:
    stage.wait(lambda: stage.receiver.count() >= events, progress=stage.receiver.count)
    unfinished = "SELECT count(*) FROM django_webhook_webhookevent WHERE status <> 'SUCCESS'"
    stage.wait(lambda: _select_integer(unfinished) == 0)


def _count_sessions() -> int:
    return _select_integer("SELECT sessions FROM pg_stat_database WHERE datname = current_database()")


def _select_integer(query: str) -> int:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return int(cursor.fetchone()[0])
