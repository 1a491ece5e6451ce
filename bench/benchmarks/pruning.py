"""Pruning a month's rows while events are emitted and delivered."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Self

from django.db import connection

from bench import filling, old_rows
from bench.benchmarks import Run
from bench.benchmarks.latency import TENANT, emit_now
from bench.processes import ROOT
from bench.receiver import percentile
from bench.results import Result, at_least, at_most
from bench.stage import BenchError, Stage, send_prune
from webhooks_app.models import Attempt, AuditEntry, Delivery, Event, OutboxEntry

PER_SECOND = 100
MAX_RUN_SECONDS = 600
SAMPLE_INTERVAL_SECONDS = 0.01
_TABLES = (Delivery, Attempt, Event, OutboxEntry)
_WAITS = """SELECT COALESCE(max(EXTRACT(EPOCH FROM clock_timestamp() - waitstart)), 0)
FROM pg_locks WHERE NOT granted"""


def prune_during_traffic(run: Run) -> Iterator[Result]:
    """Measure the slowest `emit()` and the longest lock wait, with and without pruning a million rows."""
    deliveries, duration = run.size(455_000, 20_000), run.size(20, 3)
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        old = filling.add_endpoints([("old", stage.receiver.endpoint("old"))] * old_rows.DELIVERIES_PER_EVENT)
        old_rows.fill("old", old, deliveries, days=(60, 31))
        stage.start_worker()
        before = _count()
        baseline = _emit_while(stage, duration, lambda: False)
        started = time.monotonic()
        with _pruning(stage) as process:
            loaded = _emit_while(stage, 0.0, lambda: process.poll() is None)
            output = process.communicate()[1]
        seconds = time.monotonic() - started
        if process.returncode:
            raise RuntimeError(f"webhooks_prune exited with status {process.returncode}:\n{output}")
        emitted = baseline["emits"] + loaded["emits"]
        # Each emitted event adds four rows: an outbox entry, an event, a delivery and an attempt.
        pruned = before + emitted * len(_TABLES) - _count()
    metrics: dict[str, Any] = {"pruned_rows": pruned, "prune_s": round(seconds, 1)}
    for name, scenario in (("baseline", baseline), ("loaded", loaded)):
        metrics |= {f"{name}_{key}": value for key, value in scenario.items()}
    targets = (at_most("loaded_slowest_emit_ms", 100), at_most("loaded_longest_lock_wait_ms", 100))
    yield Result("prune", metrics, targets)


def prune_on_schedule(run: Run) -> Iterator[Result]:
    """Measure how many expired events a worker removes per second after one message from beat.

    The time includes the worker's pauses. Each event has an outbox entry, a delivery and an attempt. A run
    continues until it has finished, so the shipped schedule keeps up with any lower rate of new events.
    """
    events = run.size(200_000, 10_000)
    duration = run.size(10, 3)
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        old = filling.add_endpoints([("old", stage.receiver.endpoint("old"))])
        old_rows.fill("old", old, events, days=(32, 31))
        stage.start_worker()
        _emit_while(stage, duration, lambda: False)
        baseline = stage.receiver.stats("fast")
        watch = _RunWatch()
        send_prune()
        _emit_while(stage, 0.0, watch.is_running)
        loaded = stage.receiver.stats("fast")
        events_left = Event.objects.filter(tenant_id="old").count()
    metrics = {
        "expired_events": events,
        "events_left": events_left,
        "prune_s": round(watch.seconds, 1),
        "events_per_s": round((events - events_left) / watch.seconds),
        "baseline_p50_ms": baseline["p50_ms"],
        "baseline_p95_ms": baseline["p95_ms"],
        "loaded_p50_ms": loaded["p50_ms"],
        "loaded_p95_ms": loaded["p95_ms"],
    }
    yield Result("prune_schedule", metrics, (at_least("events_per_s", 1_000), at_most("events_left", 0)))


class _RunWatch:
    """Times a worker's pruning run, which writes an audit entry when it ends."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._started = time.monotonic()

    def is_running(self) -> bool:
        self.seconds = time.monotonic() - self._started
        if self.seconds > MAX_RUN_SECONDS:
            raise BenchError(f"Pruning did not finish within {MAX_RUN_SECONDS} s.")
        return not AuditEntry.objects.filter(action="retention.pruned").exists()


def _emit_while(stage: Stage, seconds: float, should_continue: Callable[[], bool]) -> dict[str, Any]:
    """Emit steadily for a minimum time and while `should_continue()` is true, then wait for delivery."""
    durations: list[float] = []
    stage.receiver.reset()
    started = time.monotonic()
    with LockWaits() as waits:
        while len(durations) < seconds * PER_SECOND or should_continue():
            time.sleep(max(0.0, started + len(durations) / PER_SECOND - time.monotonic()))
            durations.append(emit_now())
    stage.wait(lambda: stage.receiver.stats("fast")["count"] >= len(durations))
    stage.wait(lambda: not Delivery.objects.filter(state="pending").exists())
    durations.sort()
    return {
        "emits": len(durations),
        "p50_emit_ms": round(percentile(durations, 50) * 1000, 1),
        "p99_emit_ms": round(percentile(durations, 99) * 1000, 1),
        "slowest_emit_ms": round(durations[-1] * 1000, 1),
        "longest_lock_wait_ms": round(waits.longest * 1000, 1),
        "lock_samples": waits.samples,
    }


def _pruning(stage: Stage) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "BENCH_DATABASE_URL": stage.url}
    command = [sys.executable, "-m", "django", "webhooks_prune"]
    # The command prints too little to fill the pipe.
    return subprocess.Popen(
        command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    )


def _count() -> int:
    return sum(table.objects.count() for table in _TABLES)


class LockWaits:
    """A context manager that samples the longest database lock wait every 10 ms."""

    def __init__(self) -> None:
        self.longest = 0.0
        self.samples = 0
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)

    def _watch(self) -> None:
        with connection.cursor() as cursor:
            while not self._stopped.wait(SAMPLE_INTERVAL_SECONDS):
                cursor.execute(_WAITS)
                self.longest = max(self.longest, float(cursor.fetchone()[0]))
                self.samples += 1
        connection.close()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stopped.set()
        self._thread.join()
