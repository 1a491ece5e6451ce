"""Latency for a low-volume tenant while another tenant has a backlog."""

import time
from collections.abc import Iterator
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.results import Result, at_least, at_most
from bench.stage import Stage
from webhooks_app.models import OutboxEntry

BUSY_TENANT, QUIET_TENANT = "many", "few"
INTERVAL_SECONDS = 0.1
# With this limit, both sides of a comparison send the backlog at the same rate.
RATE_LIMIT = {"per_second": 1_000, "burst": 1_000}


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


def latency_during_limited_backlog(run: Run) -> Iterator[Result]:
    """Emit one event every 100 ms while another tenant's backlog is sent at a fixed rate."""
    scenario = _run_scenario(run, run.size(200_000, 20_000), run.size(20, 3), rate_limit=RATE_LIMIT)
    keys = ("count", "p50_ms", "p95_ms", "max_ms", "backlog_fanned_out", "backlog_delivered_per_s")
    targets = at_most("p95_ms", 500), at_least("backlog_delivered_per_s", 0.95 * RATE_LIMIT["per_second"])
    yield Result("fairness_limited", {key: scenario[key] for key in keys}, targets)


def _run_scenario(
    run: Run, backlog: int, duration: float, *, rate_limit: dict[str, int] | None = None
) -> dict[str, Any]:
    with run.stage() as stage:
        endpoint = stage.receiver.endpoint
        filling.add_endpoints([(BUSY_TENANT, endpoint(BUSY_TENANT))], rate_limit=rate_limit)
        filling.add_endpoints([(QUIET_TENANT, endpoint(QUIET_TENANT))])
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
