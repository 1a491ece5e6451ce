"""The effect of large tables and long runs on throughput and memory."""

from collections.abc import Iterator
from statistics import mean
from typing import Any

from django.db import connection

from bench import filling, old_rows, usage
from bench.benchmarks import Run
from bench.benchmarks.throughput import TENANT
from bench.results import Result, at_least, at_most
from bench.stage import Stage

OLD_DATABASE = "bench_old"
HOSTS, PER_TENANT = 500, 10


def large_table_overhead(run: Run) -> Iterator[Result]:
    """Alternate twice between an empty database and one with a million finished deliveries."""
    old = run.size(1_000_000, 100_000)
    _create_history_template(run, old)
    try:
        scenarios: dict[str, list[dict[str, Any]]] = {"empty": [], "old": []}
        for _ in range(2):
            scenarios["empty"].append(_measure_ten_endpoints(run, None))
            scenarios["old"].append(_measure_ten_endpoints(run, OLD_DATABASE))
    finally:
        run.servers.drop_database(OLD_DATABASE)
    metrics: dict[str, Any] = {"old_deliveries": old}
    for key in ("deliveries_per_s", "cpu_us_per_delivery", "pg_cpu_us_per_delivery"):
        metrics[key] = round(mean(result[key] for result in scenarios["old"]))
        metrics[f"empty_{key}"] = round(mean(result[key] for result in scenarios["empty"]))
    metrics["runs_per_s"] = {
        name: [result["deliveries_per_s"] for result in results] for name, results in scenarios.items()
    }
    metrics["speed_ratio"] = round(metrics["deliveries_per_s"] / metrics["empty_deliveries_per_s"], 2)
    yield Result("old_rows", metrics, (at_least("speed_ratio", 0.8),))


def _create_history_template(run: Run, deliveries: int) -> None:
    with run.stage() as stage:
        old_rows.fill(TENANT, _add_ten_endpoints(stage), deliveries)
        stage.save_as_template(OLD_DATABASE)


def _measure_ten_endpoints(run: Run, template: str | None) -> dict[str, Any]:
    events = run.size(1_000, 300)
    with run.stage(*([template] if template else [])) as stage:
        if template is None:
            _add_ten_endpoints(stage)
        stage.start_worker()
        filling.commit_events([TENANT] * events)
        return stage.measure(events * old_rows.DELIVERIES_PER_EVENT)


def _add_ten_endpoints(stage: Stage) -> list[int]:
    url = stage.receiver.endpoint("fast")
    return filling.add_endpoints([(TENANT, url)] * old_rows.DELIVERIES_PER_EVENT)


def endurance(run: Run) -> Iterator[Result]:
    """Measure memory and database sessions while delivering to 500 hosts. The first fifth is a warm-up."""
    parts, deliveries = 5, run.size(200_000, 20_000)
    tenants = [f"tenant-{number}" for number in range(HOSTS // PER_TENANT)]
    events = deliveries // parts // HOSTS
    with run.stage() as stage:
        filling.add_endpoints(
            [
                (t, stage.receiver.endpoint("fast", host=f"host-{n}-{i}"))
                for n, t in enumerate(tenants)
                for i in range(PER_TENANT)
            ]
        )
        stage.start_worker()
        samples = []
        for _ in range(parts):
            filling.commit_events(tenants * events)
            metrics = stage.measure(events * HOSTS)
            samples.append(_sample(stage))
    first, last = samples[0], samples[-1]
    metrics = {
        "deliveries": events * HOSTS * parts,
        "deliveries_per_s": metrics["deliveries_per_s"],
        "rss_mb": [result["rss_mb"] for result in samples],
        "rss_growth": round(last["rss_mb"] / first["rss_mb"] - 1, 3),
        "sessions": [result["sessions"] for result in samples],
        "new_sessions": last["sessions"] - first["sessions"],
        "connected": [result["connected"] for result in samples],
        "ticks_needed": stage.ticks,
    }
    yield Result("endurance", metrics, (at_most("rss_growth", 0.1), at_most("new_sessions", 0)))


def _sample(stage: Stage) -> dict[str, Any]:
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT sessions, (SELECT count(*) FROM pg_stat_activity WHERE datname = current_database())
            FROM pg_stat_database WHERE datname = current_database()"""
        )
        sessions, connected = cursor.fetchone()
    rss = usage.largest_mb(stage.worker.children)
    return {"rss_mb": round(rss, 1), "sessions": sessions, "connected": connected}
