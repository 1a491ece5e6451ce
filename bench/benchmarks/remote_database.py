"""Round trips, latency and throughput when the workers reach PostgreSQL through a delaying relay.

The runs without a delay also use the relay, so that its CPU time affects both sides of a comparison.
"""

import contextlib
from collections.abc import Iterator
from statistics import median
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import TENANT, emit_steadily
from bench.results import Result, at_least, at_most
from bench.stage import Stage

DELAY_MS = 2
PER_SECOND = 3


def round_trips(run: Run) -> Iterator[Result]:
    """Count the workers' writes to the database at 3 events per second, including their polls."""
    events = run.size(30, 12)
    with _remote_stage(run) as stage:
        stage.relay.set_delay(DELAY_MS)
        emit_steadily(stage, 6, PER_SECOND)
        before = stage.relay.count_writes()
        emit_steadily(stage, events, PER_SECOND)
        writes = stage.relay.count_writes() - before
    metrics = {"events": events, "round_trips_per_event": round(writes / events, 1)}
    yield Result("round_trips", metrics, (at_most("round_trips_per_event", 15),))


def latency(run: Run) -> Iterator[Result]:
    """Measure the median latency at 3 events per second, with the delay on for every other event."""
    latencies: dict[int, list[float]] = {0: [], DELAY_MS: []}
    with _remote_stage(run) as stage:
        for _ in range(run.size(25, 9)):
            for delay_ms, values in latencies.items():
                stage.relay.set_delay(delay_ms)
                values.append(emit_steadily(stage, 1, PER_SECOND)["p50_ms"])
    local, remote = median(latencies[0]), median(latencies[DELAY_MS])
    metrics = {"local_p50_ms": local, "remote_p50_ms": remote, "added_p50_ms": round(remote - local, 1)}
    yield Result("remote_latency", metrics, (at_most("added_p50_ms", 15),))


def throughput(run: Run) -> Iterator[Result]:
    """Deliver a backlog with and without the delay, in alternating order."""
    events = run.size(10_000, 4_000)
    rates: dict[int, list[int]] = {0: [], DELAY_MS: []}
    with _remote_stage(run) as stage:
        _deliver_backlog(stage, 1_000)
        for delay_ms in (0, DELAY_MS) if run.quick else (0, DELAY_MS, DELAY_MS, 0):
            stage.relay.set_delay(delay_ms)
            rates[delay_ms].append(_deliver_backlog(stage, events)["deliveries_per_s"])
    local, remote = median(rates[0]), median(rates[DELAY_MS])
    metrics = {
        "local_deliveries_per_s": round(local),
        "remote_deliveries_per_s": round(remote),
        "speed_ratio": round(remote / local, 2),
        "ticks_needed": stage.ticks,
    }
    yield Result("remote_throughput", metrics, (at_least("speed_ratio", 0.9),))


@contextlib.contextmanager
def _remote_stage(run: Run) -> Iterator[Stage]:
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_relay()
        stage.start_worker()
        # The driver prepares a statement after several executions, which takes an extra round trip.
        emit_steadily(stage, 20, 10)
        yield stage


def _deliver_backlog(stage: Stage, events: int) -> dict[str, Any]:
    filling.commit_events([TENANT] * events)
    return stage.measure(events)
