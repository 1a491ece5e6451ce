"""Steady traffic while another session holds a snapshot. BENCH_WORKER selects `celery` or `run`.

The cost of a snapshot is the number of passes times the dead rows, so a single backlog does not show it.
"""

import contextlib
import os
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import pairwise
from typing import Any, NamedTuple
from unittest.mock import patch

import psycopg
from django.db import connection, transaction

from bench import filling, sample, workload
from bench.benchmarks import Run
from bench.benchmarks.throughput import start_chosen_worker
from bench.dead_rows import StateUpdates, add_dead_rows
from bench.emitters import Emitters, share_arrivals
from bench.receiver import percentile
from bench.results import Result, at_most
from bench.stage import BenchError, Stage
from bench.usage import cpu_seconds
from webhooks_app.events import emit

EMITTERS = 4
PERIOD_SECONDS = 60
# An event that has not arrived this long after the last one was emitted counts as missing.
GRACE_SECONDS = 30
NOTICEABLE_EVENTS = 20_000
# The events per second, the snapshot's age in minutes, and the targets.
AGES = (
    (10, 120, (at_most("p50_ratio", 2), at_most("pg_cpu_ratio", 2))),
    (100, 13, (at_most("sql_ratio", 3),)),
    (100, 30, (at_most("p99_ms", 1_000),)),
    (100, 120, (at_most("backlog_seconds", 2),)),
)
# The rates and ages at which the worker is also stopped for a while.
RESTARTS = ((100, 30), (100, 120))
WORKER_VARIABLES = {"BENCH_DEFAULT_LIMITS": "1", "PGOPTIONS": "-c pg_stat_statements.track=top"}
EXACTLY_ONCE = (at_most("missing", 0), at_most("duplicates", 0))
_STATEMENTS = """SELECT COALESCE(sum(total_exec_time), 0),
COALESCE(sum(shared_blks_hit + shared_blks_read), 0)
FROM pg_stat_statements WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())"""
_STATE_UPDATES = """SELECT n_tup_upd, n_tup_hot_upd FROM pg_stat_user_tables
WHERE relname = 'webhooks_app_endpointstate'"""
_BACKUP_HAS_SNAPSHOT = """SELECT 1 FROM pg_stat_activity
WHERE application_name = 'pg_dump' AND state = 'idle in transaction' AND backend_xmin IS NOT NULL"""


class Reading(NamedTuple):
    """The cumulative costs at a monotonic time. The SQL time and the buffers are those of the worker."""

    at: float
    sql_ms: float
    buffers: float
    pg_cpu_ms: float
    state_updates: int
    heap_only_updates: int


def compare_ages(run: Run) -> Iterator[Result]:
    """Compare traffic without a snapshot with traffic under snapshots whose dead rows are made with SQL."""
    seconds = run.size(30, 5)
    usual: dict[int, dict[str, Any]] = {}
    slowed: dict[int, dict[str, Any]] = {}
    for per_second, minutes, targets in AGES:
        if per_second not in usual:
            with run.stage() as stage:
                _add_customers(stage)
                usual[per_second] = _measure_last_period(stage, per_second, seconds)
            # A worker may update the state rows differently once it has noticed the dead rows.
            age = timedelta(seconds=NOTICEABLE_EVENTS / per_second)
            with _age_database(run, per_second, age, like=usual[per_second]) as stage:
                slowed[per_second] = _measure_last_period(stage, per_second, seconds // 2)
        before = usual[per_second]
        age = timedelta(minutes=run.size(minutes, 1))
        with _age_database(run, per_second, age, like=slowed[per_second]) as stage:
            metrics = _measure_last_period(stage, per_second, seconds)
            restart = (
                _measure_restart(stage, per_second, seconds) if (per_second, minutes) in RESTARTS else None
            )
        for figure in ("p50", "sql", "pg_cpu"):
            metrics[f"usual_{figure}_ms"] = before[f"{figure}_ms"]
            metrics[f"{figure}_ratio"] = round(metrics[f"{figure}_ms"] / before[f"{figure}_ms"], 2)
        name = f"old_snapshot_{per_second}_per_s_{minutes}_min"
        yield Result(name, metrics, (*targets, *EXACTLY_ONCE))
        if restart is not None:
            yield Result(
                f"{name}_restart", restart, (at_most("last_backlog_seconds", 2), at_most("missing", 0))
            )


@contextlib.contextmanager
def _age_database(run: Run, per_second: int, age: timedelta, *, like: dict[str, Any]) -> Iterator[Stage]:
    """Yield a stage with a snapshot of this age, whose state rows were updated as in the result `like`."""
    with run.stage() as stage, psycopg.connect(stage.url) as holder:
        endpoint_ids = _add_customers(stage)
        holder.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        holder.execute("SELECT 1")
        updates = StateUpdates(like["state_updates"], like["heap_only_share"])
        add_dead_rows(endpoint_ids, per_second, age, updates)
        yield stage


def _measure_restart(stage: Stage, per_second: int, seconds: int) -> dict[str, Any]:
    """Stop the worker for the first two of six periods, and return the backlog at the end of each."""

    def restart(period_number: int) -> None:
        if period_number == 2:
            with patch.dict(os.environ, WORKER_VARIABLES):
                stage.worker.start()

    stage.worker.stop()
    periods, totals = _emit_steadily(stage, per_second, seconds, 6, after_period=restart)
    backlogs = [period["backlog_seconds"] for period in periods]
    return {"backlog_seconds": backlogs, "last_backlog_seconds": backlogs[-1], **totals}


def hold_backup_open(run: Run) -> Iterator[Result]:
    """Emit 100 events per second for `--duration` while `pg_dump` is running, and report each minute."""
    period_seconds = min(PERIOD_SECONDS, run.soak_seconds)
    with run.stage() as stage:
        _add_customers(stage)
        _start_worker(stage)
        [usual], _ = _emit_steadily(stage, 100, period_seconds, 1)
        with _hold_backup(stage):
            periods, totals = _emit_steadily(stage, 100, period_seconds, run.soak_seconds // period_seconds)
    metrics = {name: [period[name] for period in periods] for name in usual}
    metrics |= {f"usual_{name}": value for name, value in usual.items()}
    metrics["worst_p99_ms"] = max(metrics["p99_ms"])
    yield Result("backup", {**metrics, **totals}, (at_most("worst_p99_ms", 1_000), *EXACTLY_ONCE))


@contextlib.contextmanager
def _hold_backup(stage: Stage) -> Iterator[None]:
    """Run `pg_dump` without reading its output, so that it keeps its snapshot."""
    command = [str(stage.servers.postgres.bin / "pg_dump"), stage.url]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as backup:
        try:
            stage.wait(lambda: bool(_query(_BACKUP_HAS_SNAPSHOT)))
            yield
            if backup.poll() is not None:
                raise BenchError("pg_dump ended before the measurement did.")
        finally:
            backup.kill()


def _add_customers(stage: Stage) -> list[int]:
    port = stage.receiver.tls_port
    return filling.add_endpoints([(each.tenant, each.get_url(port)) for each in workload.list_customers()])


def _start_worker(stage: Stage) -> None:
    """Start a worker with the default limits, whose statements are timed, and let it see every endpoint."""
    _query("CREATE EXTENSION pg_stat_statements")
    with patch.dict(os.environ, WORKER_VARIABLES):
        start_chosen_worker(stage)
    filling.commit_events([customer.tenant for customer in workload.list_customers()])
    stage.wake()
    stage.wait(lambda: stage.receiver.count() >= workload.TENANTS, progress=stage.receiver.count)


def _measure_last_period(stage: Stage, per_second: int, seconds: int) -> dict[str, Any]:
    """Start a worker, and measure the second of two periods, when its concurrency limits have settled."""
    _start_worker(stage)
    (_, period), totals = _emit_steadily(stage, per_second, seconds, 2)
    return {**period, **totals}


def _emit_steadily(
    stage: Stage,
    per_second: int,
    period_seconds: int,
    period_count: int,
    *,
    after_period: Callable[[int], None] = lambda _: None,
) -> tuple[list[dict[str, Any]], dict[str, int]]:
    """Return the figures of each period, and how the healthy receivers' log differs from what was emitted."""
    customers = workload.list_customers()

    def emit_one(index: int, data: dict[str, Any]) -> None:
        with transaction.atomic():
            emit(sample.TYPE, data, tenant=customers[index].tenant)

    stage.receiver.reset()
    arrivals = workload.plan_arrivals(per_second * period_seconds * period_count, per_second)
    with Emitters(emit_one, EMITTERS) as emitters, ThreadPoolExecutor(1) as thread:
        readings = [_read_costs(stage)]
        reports = thread.submit(emitters.emit_plans, share_arrivals(arrivals, EMITTERS))
        for number in range(1, period_count + 1):
            time.sleep(max(0.0, readings[0].at + number * period_seconds - time.monotonic()))
            readings.append(_read_costs(stage))
            after_period(number)
        emissions = [emission for report in reports.result() for emission in report.emissions]
    expected = {emission.at for emission in emissions if customers[emission.customer].group == "healthy"}
    deadline = time.monotonic() + GRACE_SECONDS
    while stage.receiver.stats("healthy")["count"] < len(expected) and time.monotonic() < deadline:
        time.sleep(0.5)
    requests = stage.receiver.list_requests("healthy")
    counts = Counter(emitted_at for emitted_at, _ in requests)
    totals = {"missing": len(expected - counts.keys()), "duplicates": counts.total() - len(counts)}
    # An event that has not arrived has waited at least until now.
    latencies = {at: time.monotonic() - at for at in expected} | dict(reversed(requests))
    periods = [
        _summarize(first, last, sum(first.at <= each.at < last.at for each in emissions), latencies)
        for first, last in pairwise(readings)
    ]
    return periods, {"events": len(expected), **totals}


def _read_costs(stage: Stage) -> Reading:
    [(sql_ms, buffers)] = _query(_STATEMENTS)
    [updates] = _query(_STATE_UPDATES)
    pg_cpu_ms = cpu_seconds(stage.servers.postgres.pid) * 1000
    return Reading(time.monotonic(), sql_ms, float(buffers), pg_cpu_ms, *updates)


def _summarize(first: Reading, last: Reading, events: int, latencies: dict[float, float]) -> dict[str, Any]:
    """Return the latency of a period's events, and the costs per event.

    `backlog_seconds` is the number of events that had not arrived at the end, in seconds of traffic.
    """
    used = Reading(*(after - before for before, after in zip(first, last, strict=True)))
    ordered = sorted(seconds for at, seconds in latencies.items() if first.at <= at < last.at)
    backlog = sum(at < last.at < at + seconds for at, seconds in latencies.items())
    return {
        "p50_ms": round(percentile(ordered, 50) * 1000),
        "p99_ms": round(percentile(ordered, 99) * 1000),
        "backlog_seconds": round(backlog * used.at / len(ordered), 2),
        "sql_ms": round(used.sql_ms / events, 2),
        "buffers": round(used.buffers / events),
        "pg_cpu_ms": round(used.pg_cpu_ms / events, 2),
        "state_updates": round(used.state_updates / events, 2),
        "heap_only_share": round(used.heap_only_updates / max(1, used.state_updates), 2),
    }


def _query(statement: str) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []
