"""The effect of hanging endpoints on healthy ones."""

import os
import time
from collections.abc import Iterator
from typing import Any

from bench import filling, usage
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.results import Result, at_most
from bench.stage import BenchError, Stage
from webhooks_app.models import EndpointState

INTERVAL_SECONDS = 0.1
HEALTHY, HANGING = 80, 20


def four_hanging(run: Run) -> Iterator[Result]:
    """Send 200 events to each of four hanging endpoints in sequence, then 20 to a healthy endpoint."""
    hang_ms, events = run.size(15_000, 8_000), 20
    with run.stage() as stage:
        bad = stage.receiver.endpoint("hanging", wait_ms=hang_ms)
        filling.add_endpoints([(f"bad-{number}", bad) for number in range(4)])
        filling.add_endpoints([("good", stage.receiver.endpoint("healthy"))])
        stage.start_worker()
        for number in range(4):
            filling.commit_events([f"bad-{number}"] * 200)
            stage.wake()
            time.sleep(0.1)
        filling.commit_events(["good"] * events)
        started = time.monotonic()
        stage.wake()
        stage.wait(lambda: stage.receiver.stats("healthy")["count"] >= events)
        seconds = stage.receiver.stats("healthy")["last_at"] - started
        open_requests = stage.receiver.stats("hanging")["open"]
    metrics = {
        "healthy_done_s": round(seconds, 3),
        "hanging_open": open_requests,
        "ticks_needed": stage.ticks,
    }
    yield Result("four_hanging", metrics, (at_most("healthy_done_s", 1.0),))


def latency_with_hanging_endpoints(run: Run) -> Iterator[Result]:
    """Measure the latency of healthy endpoints while a fifth of all endpoints hang.

    Measure before and after the hanging endpoints are classified as slow, and without them.
    """
    hang, duration = run.size(15, 2), run.size(10, 2)
    baseline = _run_scenario(run, hanging=0, hang=0, duration=duration)
    loaded = _run_scenario(run, hanging=HANGING, hang=hang, duration=duration)
    metrics: dict[str, Any] = {}
    for name, scenario in (("baseline", baseline), ("loaded", loaded)):
        for phase, stats in scenario.items():
            metrics |= {f"{name}_{phase}_{key}": stats[key] for key in ("count", "p50_ms", "p99_ms")}
    metrics["p99_ratio"] = round(loaded["warm"]["p99_ms"] / baseline["warm"]["p99_ms"], 2)
    targets = (at_most("p99_ratio", 2.0), at_most("loaded_cold_p99_ms", 1000))
    yield Result("neighbours", metrics, targets)


def thousands_of_hanging_requests(run: Run) -> Iterator[Result]:
    """Measure memory use and a healthy endpoint's latency while 5,000 requests hang in one process."""
    owners, per_endpoint, hang_ms = 250, 20, 14_000
    os.environ["BENCH_OPEN"] = "16384"
    with run.stage() as stage:
        filling.add_endpoints([("tenant", stage.receiver.endpoint("healthy"))] * HEALTHY)
        hanging = [
            stage.receiver.endpoint("hanging", host=f"host-{number}", wait_ms=hang_ms)
            for number in range(owners)
        ]
        keys = filling.add_endpoints([(f"bad-{number}", url) for number, url in enumerate(hanging)])
        EndpointState.objects.filter(endpoint__in=keys).update(window=per_endpoint)
        stage.start_worker(processes=1)
        _emit_steadily(stage, 6)
        before, memory = _emit_steadily(stage, 5), _memory(stage)
        filling.commit_events([f"bad-{number}" for number in range(owners)] * per_endpoint)
        started = time.monotonic()
        stage.wake()
        stage.wait(lambda: stage.receiver.stats("hanging")["count"] >= owners * per_endpoint)
        hanging_open, added_memory = stage.receiver.stats("hanging")["open"], _memory(stage) - memory
        _emit_steadily(stage, 1)
        loaded = _emit_steadily(stage, 5)
        if time.monotonic() - started > hang_ms / 1000:
            raise BenchError("The hanging requests finished before the measurement did.")
    metrics = {
        "hanging_open": hanging_open,
        "more_memory_mb": round(added_memory, 1),
        "p50_ms": before["p50_ms"],
        "loaded_p50_ms": loaded["p50_ms"],
        "p95_ms": before["p95_ms"],
        "loaded_p95_ms": loaded["p95_ms"],
        "p95_ratio": round(loaded["p95_ms"] / before["p95_ms"], 2),
    }
    yield Result("crowd", metrics, (at_most("more_memory_mb", 160), at_most("p95_ratio", 1.5)))


def _memory(stage: Stage) -> float:
    return max(usage.resident_mb(pid) for pid in stage.worker.children)


def _run_scenario(run: Run, *, hanging: int, hang: int, duration: int) -> dict[str, dict[str, Any]]:
    """Send to all endpoints for `duration` while they are new, and again once their speed is known."""
    with run.stage() as stage:
        good = stage.receiver.endpoint("healthy")
        bad = stage.receiver.endpoint("hanging", wait_ms=hang * 1000)
        filling.add_endpoints([("tenant", good)] * HEALTHY + [("tenant", bad)] * hanging)
        stage.start_worker()
        cold = _emit_steadily(stage, duration)
        if hang:
            # Wait until the first hanging requests have finished and been recorded.
            _emit_steadily(stage, max(0, hang - duration) + 2)
        return {"cold": cold, "warm": _emit_steadily(stage, duration)}


def _emit_steadily(stage: Stage, seconds: float) -> dict[str, Any]:
    stage.receiver.reset()
    started, count = time.monotonic(), int(seconds / INTERVAL_SECONDS)
    for number in range(count):
        time.sleep(max(0.0, started + number * INTERVAL_SECONDS - time.monotonic()))
        emit_now("tenant")
    expected = count * HEALTHY
    stage.wait(lambda: stage.receiver.stats("healthy")["count"] >= expected)
    return stage.receiver.stats("healthy")
