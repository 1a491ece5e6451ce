"""Latency for a low-volume tenant while another tenant has a backlog."""

import time
from collections.abc import Iterator
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.results import Result, at_most
from bench.stage import Stage
from webhooks_app.models import OutboxEntry

BUSY_TENANT, QUIET_TENANT = "many", "few"
INTERVAL_SECONDS = 0.1


def latency_during_backlog(run: Run) -> Iterator[Result]:
    """Emit one event every 100 ms, first on an idle system and then during another tenant's backlog."""
    backlog, duration = run.size(200_000, 20_000), run.size(20, 3)
    baseline, loaded = _run_scenario(run, 0, duration), _run_scenario(run, backlog, duration)
    metrics: dict[str, Any] = {"backlog": backlog}
    for name, scenario in (("baseline", baseline), ("loaded", loaded)):
        metrics |= {f"{name}_{key}": scenario[key] for key in ("count", "p50_ms", "p95_ms", "max_ms")}
    # How much of the backlog was fanned out and delivered when the small tenant's last event arrived.
    metrics |= {key: loaded[key] for key in ("backlog_fanned_out", "backlog_delivered_per_s", "ticks_needed")}
    yield Result("fairness", metrics, (at_most("loaded_p95_ms", 500),))


def _run_scenario(run: Run, backlog: int, duration: float) -> dict[str, Any]:
    with run.stage() as stage:
        endpoint = stage.receiver.endpoint
        filling.add_endpoints([(BUSY_TENANT, endpoint(BUSY_TENANT)), (QUIET_TENANT, endpoint(QUIET_TENANT))])
        stage.start_worker()
        filling.commit_events([BUSY_TENANT] * backlog)
        stage.receiver.reset()
        started = time.monotonic()
        stage.wake()
        stats = _emit_steadily(stage, int(duration / INTERVAL_SECONDS))
        waiting = OutboxEntry.objects.filter(
            tenant_id=BUSY_TENANT, dispatched_at=None, set_aside_at=None
        ).count()
        delivered = stage.receiver.stats(BUSY_TENANT)["count"]
        return {
            **stats,
            "max_ms": stats["p100_ms"],
            "backlog_fanned_out": backlog - waiting,
            "backlog_delivered_per_s": round(delivered / (time.monotonic() - started)),
            "ticks_needed": stage.ticks,
        }


def _emit_steadily(stage: Stage, count: int) -> dict[str, Any]:
    started = time.monotonic()
    for number in range(count):
        time.sleep(max(0.0, started + number * INTERVAL_SECONDS - time.monotonic()))
        emit_now(QUIET_TENANT)
    stage.wait(lambda: stage.receiver.stats(QUIET_TENANT)["count"] >= count)
    return stage.receiver.stats(QUIET_TENANT)
