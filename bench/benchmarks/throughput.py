"""Deliveries per second and CPU time per delivery. BENCH_WORKER selects `celery`, the default, or `run`."""

import os
from collections.abc import Iterator
from typing import Any

from bench import baseline, filling
from bench.benchmarks import Run
from bench.results import Result, at_least, at_most
from bench.stage import BenchError, Stage

TENANT = "tenant"
BASELINE_ROUNDS = 1_500
CPU_TARGETS = (at_most("cpu_ratio", 2.5), at_most("cpu_s_per_1000", 0.6))


def one_endpoint(run: Run) -> Iterator[Result]:
    """Send all events to one endpoint."""
    events = run.size(10_000, 3_000)
    metrics = measure_throughput(run, endpoints=1, events=events)
    yield Result("throughput_1", metrics, (at_least("deliveries_per_s", 2500), *CPU_TARGETS))


def ten_endpoints(run: Run) -> Iterator[Result]:
    """Send every event to ten endpoints."""
    metrics = measure_throughput(run, endpoints=10, events=run.size(2_000, 400))
    yield Result("throughput_10", metrics, (at_least("deliveries_per_s", 2500), *CPU_TARGETS))


def https(run: Run) -> Iterator[Result]:
    """Send all events to one endpoint over TLS."""
    metrics = measure_throughput(run, endpoints=1, events=run.size(10_000, 2_000), tls=True)
    yield Result("https", metrics, (at_most("cpu_ratio", 2.0),))


def slow_receivers(run: Run) -> Iterator[Result]:
    """Send to twenty endpoints that each take 100 ms to respond."""
    metrics = measure_throughput(run, endpoints=20, events=run.size(500, 150), wait_ms=100)
    yield Result("slow_receivers", metrics, (at_least("deliveries_per_s", 1200),))


def measure_throughput(
    run: Run,
    *,
    endpoints: int,
    events: int,
    wait_ms: int = 0,
    tls: bool = False,
) -> dict[str, Any]:
    """Measure the delivery of `events` events to every endpoint of one tenant."""
    url = run.servers.receiver.endpoint("fast", wait_ms=wait_ms, tls=tls)
    before = _baseline(run, tls=tls)
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, f"{url}{number}") for number in range(endpoints)])
        start_chosen_worker(stage)
        filling.commit_events([TENANT] * events)
        metrics = stage.measure(events * endpoints)
    after = before if run.quick else _baseline(run, tls=tls)
    return add_baseline(metrics, (before + after) / 2)


def many_endpoints(run: Run) -> Iterator[Result]:
    """Send one event to each of many endpoints, first on a shared host and then on separate hosts."""
    count = run.size(10_000, 2_500)
    yield Result(
        "many_endpoints",
        _measure_many_endpoints(run, count, "receiver"),
        (at_least("deliveries_per_s", 2000),),
    )
    if not run.quick:
        yield Result("many_hosts", _measure_many_endpoints(run, count, "host-{}"))


def https_hosts(run: Run) -> Iterator[Result]:
    """Send one event to each of 2,000 TLS endpoints on 500 hosts. Most requests open a new connection."""
    metrics = _measure_many_endpoints(run, run.size(2_000, 500), "host-{}.receiver", hosts=500, tls=True)
    url = run.servers.receiver.endpoint("baseline", tls=True)
    baseline_us = baseline.measure_cpu(url, run.size(1_000, 300), new_connections=True)
    yield Result("https_hosts", add_baseline(metrics, baseline_us), (at_most("cpu_ratio", 1.3),))


def _measure_many_endpoints(
    run: Run, count: int, host: str, *, hosts: int = 1_000_000, tls: bool = False
) -> dict[str, Any]:
    receiver = run.servers.receiver
    tenants = [f"tenant-{number}" for number in range(count)]
    with run.stage() as stage:
        filling.add_endpoints(
            [
                (tenant, receiver.endpoint("fast", host=host.format(number % hosts), tls=tls))
                for number, tenant in enumerate(tenants)
            ]
        )
        start_chosen_worker(stage)
        filling.commit_events(tenants)
        return stage.measure(count)


def start_chosen_worker(stage: Stage) -> None:
    """Start the worker that BENCH_WORKER names."""
    name = os.environ.get("BENCH_WORKER", "celery")
    if name not in ("celery", "run"):
        raise BenchError(f"BENCH_WORKER is {name}; choose from: celery, run")
    stage.start_worker(is_standalone=name == "run")


def _baseline(run: Run, *, tls: bool) -> int:
    url = run.servers.receiver.endpoint("baseline", tls=tls)
    return baseline.measure_cpu(url, run.size(BASELINE_ROUNDS, 800))


def add_baseline(metrics: dict[str, Any], baseline_us: float) -> dict[str, Any]:
    """Add the baseline and the metrics derived from it."""
    product, postgres = metrics["cpu_us_per_delivery"], metrics["pg_cpu_us_per_delivery"]
    return {
        **metrics,
        "baseline_cpu_us": round(baseline_us),
        "cpu_ratio": round(product / baseline_us, 2),
        "cpu_s_per_1000": round((product + postgres) / 1000, 3),
    }
