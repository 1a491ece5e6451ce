"""The effect of hanging endpoints on healthy ones."""

import os
import time
from collections.abc import Iterator
from typing import Any

from bench import filling, usage
from bench.results import Result, at_most
from bench.rows import Run
from bench.rows.latency import emit_now
from bench.stage import BenchError, Stage
from webhooks_app.models import EndpointState

EVERY = 0.1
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


def beside_hanging(run: Run) -> Iterator[Result]:
    """Measure the latency of healthy endpoints while a fifth of all endpoints hang.

    Measure before and after the hanging endpoints are classified as slow, and without them.
    """
    hang, span = run.size(15, 2), run.size(10, 2)
    without = _arm(run, hanging=0, hang=0, span=span)
    beside = _arm(run, hanging=HANGING, hang=hang, span=span)
    metrics: dict[str, Any] = {}
    for name, arm in (("without", without), ("beside", beside)):
        for phase, stats in arm.items():
            metrics |= {f"{name}_{phase}_{key}": stats[key] for key in ("count", "p50_ms", "p99_ms")}
    metrics["p99_ratio"] = round(beside["warm"]["p99_ms"] / without["warm"]["p99_ms"], 2)
    targets = (at_most("p99_ratio", 2.0), at_most("beside_cold_p99_ms", 1000))
    yield Result("neighbours", metrics, targets)


def beside_thousands(run: Run) -> Iterator[Result]:
    """Measure memory use and a healthy endpoint's latency while 5,000 requests hang in one process."""
    owners, each, hang_ms = 250, 20, 14_000
    os.environ["BENCH_OPEN"] = "16384"
    with run.stage() as stage:
        filling.add_endpoints([("tenant", stage.receiver.endpoint("healthy"))] * HEALTHY)
        hanging = [
            stage.receiver.endpoint("hanging", host=f"host-{number}", wait_ms=hang_ms)
            for number in range(owners)
        ]
        keys = filling.add_endpoints([(f"bad-{number}", url) for number, url in enumerate(hanging)])
        EndpointState.objects.filter(endpoint__in=keys).update(window=each)
        stage.start_worker(processes=1)
        _stream(stage, 6)
        before, memory = _stream(stage, 5), _memory(stage)
        filling.commit_events([f"bad-{number}" for number in range(owners)] * each)
        started = time.monotonic()
        stage.wake()
        stage.wait(lambda: stage.receiver.stats("hanging")["count"] >= owners * each)
        hanging_open, more = stage.receiver.stats("hanging")["open"], _memory(stage) - memory
        _stream(stage, 1)
        beside = _stream(stage, 5)
        if time.monotonic() - started > hang_ms / 1000:
            raise BenchError("The hanging requests finished before the measurement did.")
    metrics = {
        "hanging_open": hanging_open,
        "more_memory_mb": round(more, 1),
        "p50_ms": before["p50_ms"],
        "beside_p50_ms": beside["p50_ms"],
        "p95_ms": before["p95_ms"],
        "beside_p95_ms": beside["p95_ms"],
        "p95_ratio": round(beside["p95_ms"] / before["p95_ms"], 2),
    }
    yield Result("crowd", metrics, (at_most("more_memory_mb", 160), at_most("p95_ratio", 1.5)))


def _memory(stage: Stage) -> float:
    return max(usage.resident_mb(pid) for pid in stage.worker.children)


def _arm(run: Run, *, hanging: int, hang: int, span: int) -> dict[str, dict[str, Any]]:
    """Send to all endpoints for `span` seconds while they are new, and again once their speed is known."""
    with run.stage() as stage:
        good = stage.receiver.endpoint("healthy")
        bad = stage.receiver.endpoint("hanging", wait_ms=hang * 1000)
        filling.add_endpoints([("tenant", good)] * HEALTHY + [("tenant", bad)] * hanging)
        stage.start_worker()
        cold = _stream(stage, span)
        if hang:
            # Wait until the first hanging requests have finished and been recorded.
            _stream(stage, max(0, hang - span) + 2)
        return {"cold": cold, "warm": _stream(stage, span)}


def _stream(stage: Stage, seconds: float) -> dict[str, Any]:
    stage.receiver.reset()
    started, count = time.monotonic(), int(seconds / EVERY)
    for number in range(count):
        time.sleep(max(0.0, started + number * EVERY - time.monotonic()))
        emit_now("tenant")
    wanted = count * HEALTHY
    stage.wait(lambda: stage.receiver.stats("healthy")["count"] >= wanted)
    return stage.receiver.stats("healthy")
