"""The CPU time and disk space that one event uses."""

import time
from collections.abc import Iterator
from statistics import mean
from typing import Any

from django.db import connection

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import TENANT, emit_steadily
from bench.results import Result, at_most
from bench.usage import cpu_per_event

TABLE_PREFIX = "webhooks_app_"


def cpu_at_20_per_second(run: Run) -> Iterator[Result]:
    """Measure the CPU time per event under light traffic."""
    yield Result("cpu_20_per_s", measure_steady(run, 20, run.size(10, 4)))


def cpu_at_200_per_second(run: Run) -> Iterator[Result]:
    """Measure the CPU time per event under moderate traffic."""
    yield Result("cpu_200_per_s", measure_steady(run, 200, run.size(10, 4)))


def measure_steady(run: Run, per_second: int, seconds: int, *, is_standalone: bool = False) -> dict[str, Any]:
    """Emit at a steady rate to one endpoint, and return the CPU time per event and the latency."""
    events = per_second * seconds
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker(is_standalone=is_standalone)
        emit_steadily(stage, per_second, per_second)
        with stage.profiling():
            meter, started = stage.meter(), time.process_time()
            stats = emit_steadily(stage, events, per_second)
            emitter_seconds = time.process_time() - started
            metrics = cpu_per_event(meter.used(), emitter_seconds, events)
    return {**metrics, "p50_ms": stats["p50_ms"], "p95_ms": stats["p95_ms"]}


def disk_growth(run: Run) -> Iterator[Result]:
    """Measure how much the tables, their indexes and the WAL grow for each event, before any vacuum."""
    events = run.size(10_000, 3_000)
    with run.stage() as stage:
        with connection.cursor() as cursor:
            for table in read_table_sizes():
                cursor.execute(
                    f"ALTER TABLE {table} SET (autovacuum_enabled = off, toast.autovacuum_enabled = off)"
                )
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker()
        before = read_table_sizes()
        wal_before = _read_wal_position()
        filling.commit_events([TENANT] * events)
        stage.measure(events)
        wal_kb = round((_read_wal_position() - wal_before) / events / 1000, 2)
        growth = {table: (size - before[table]) / events / 1000 for table, size in read_table_sizes().items()}
    by_table = {
        f"{table.removeprefix(TABLE_PREFIX)}_kb": round(kb, 2) for table, kb in growth.items() if kb >= 0.01
    }
    metrics = {"events": events, "kb_per_event": round(sum(growth.values()), 2), **by_table, "wal_kb": wal_kb}
    yield Result("disk_growth", metrics, (at_most("kb_per_event", 2.8),))


def _read_wal_position() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
        return int(cursor.fetchone()[0])


def read_table_sizes() -> dict[str, int]:
    """Return the size in bytes of each of the app's tables, including its indexes and TOAST data."""
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT relname, pg_total_relation_size(relid) FROM pg_stat_user_tables
            WHERE starts_with(relname, %s) ORDER BY relname""",
            [TABLE_PREFIX],
        )
        return dict(cursor.fetchall())


def large_backlog(run: Run) -> Iterator[Result]:
    """Compare the CPU time per delivery of a backlog with that of backlogs one tenth of its size."""
    events = run.size(100_000, 20_000)
    before, large, after = (measure_backlog(run, size) for size in (events // 10, events, events // 10))
    metrics: dict[str, Any] = {"events": events}
    for key in ("deliveries_per_s", "cpu_us_per_delivery", "pg_cpu_us_per_delivery"):
        metrics |= {key: large[key], f"small_{key}": round(mean([before[key], after[key]]))}
    metrics["cpu_ratio"] = round(_total_cpu(large) / mean([_total_cpu(before), _total_cpu(after)]), 2)
    yield Result("large_backlog", metrics, (at_most("cpu_ratio", 1.1),))


def measure_backlog(run: Run, events: int) -> dict[str, Any]:
    """Deliver a backlog to one endpoint in a new database."""
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker()
        filling.commit_events([TENANT] * events)
        return stage.measure(events)


def _total_cpu(metrics: dict[str, Any]) -> int:
    return int(metrics["cpu_us_per_delivery"] + metrics["pg_cpu_us_per_delivery"])
