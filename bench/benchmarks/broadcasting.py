"""Broadcasts to many tenants, alone and during live traffic."""

import time
from collections.abc import Iterator
from typing import Any

from django.db import transaction

import webhooks_app
from bench import filling, sample
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.results import Result, at_most
from bench.stage import Stage
from bench.traffic import paced
from bench.usage import largest_mb
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.jobs.job import cancel_job
from webhooks_app.models import Job
from webhooks_app.worker.throttle import LIVE_PERIOD_SECONDS

LIVE = "live"
AUDIENCE = "audience"
BUSY = "busy"
BUSY_ENDPOINTS = 25
BUSY_PER_SECOND = 20
TYPE = "terms.updated"
PER_SECOND = 50


def broadcast_scaling(run: Run) -> Iterator[Result]:
    """Compare broadcasts to two numbers of tenants, until the last request has arrived.

    Another tenant's latency is then measured without and with a running broadcast, and the broadcast's rate
    while a third tenant has a backlog.
    """
    large = run.size(100_000, 10_000)
    seconds = run.size(15, 4)
    metrics: dict[str, Any] = {}
    for name, tenants in (("small", large // 10), ("large", large)):
        with run.stage() as stage:
            _add_tenants(stage, tenants)
            stage.start_worker()
            time.sleep(LIVE_PERIOD_SECONDS)  # The warm-up is live traffic, which would slow the broadcast.
            metrics |= {f"{name}_{key}": value for key, value in _measure_broadcast(stage, tenants).items()}
            if name == "large":
                metrics |= _measure_live_latency(stage, seconds)
                metrics |= _measure_behind_backlog(stage, seconds)
    for name in ("seconds", "cpu_s", "memory_mb"):
        metrics[f"{name}_ratio"] = round(metrics[f"large_{name}"] / metrics[f"small_{name}"], 2)
    yield Result("broadcast", metrics, (at_most("seconds_ratio", 12), at_most("memory_mb_ratio", 1.25)))


def _add_tenants(stage: Stage, count: int) -> None:
    url = stage.receiver.endpoint(AUDIENCE)
    filling.add_endpoints([(LIVE, stage.receiver.endpoint(LIVE))], events=[sample.TYPE])
    for start in range(0, count, filling.BATCH_SIZE):
        numbers = range(start, min(count, start + filling.BATCH_SIZE))
        filling.add_endpoints([(f"tenant-{number}", url) for number in numbers], events=[TYPE])


def _start_broadcast() -> Job:
    with transaction.atomic():
        return Job.objects.get(public_id=webhooks_app.broadcast(TYPE, sample.data()).job_id)


def _measure_broadcast(stage: Stage, tenants: int) -> dict[str, Any]:
    meter = stage.meter()
    started = time.monotonic()
    _start_broadcast()
    call_seconds = time.monotonic() - started
    count = stage.receiver.count
    stage.wait(lambda: count() >= tenants, progress=count)
    seconds = time.monotonic() - started
    used = meter.used()
    stage.wait(stage.is_idle)
    return {
        "tenants": tenants,
        "posts": stage.receiver.stats(AUDIENCE)["count"],
        "call_ms": round(call_seconds * 1000),
        "seconds": round(seconds, 1),
        "cpu_s": round(used["product"] + used["postgres"], 1),
        "memory_mb": round(largest_mb(stage.worker.children)),
        "other_cores": round(used["others"] / seconds, 2),
    }


def _measure_live_latency(stage: Stage, seconds: int) -> dict[str, Any]:
    baseline = _emit_steadily(stage, seconds)
    job = _start_broadcast()
    during = _emit_steadily(stage, seconds)
    cancel_job(operator("command", "bench"), job)  # This fails if the job did not run the whole time.
    return {
        **{f"baseline_{name}": baseline[name] for name in ("p50_ms", "p95_ms")},
        **{f"during_{name}": during[name] for name in ("p50_ms", "p95_ms")},
        "during_broadcast_per_s": round(stage.receiver.stats(AUDIENCE)["count"] / seconds),
    }


def _measure_behind_backlog(stage: Stage, seconds: int) -> dict[str, Any]:
    """The tenant's endpoints are rate-limited, so they stay due without using up the workers."""
    stage.wait(stage.is_idle)
    owners = [(BUSY, stage.receiver.endpoint(BUSY))] * BUSY_ENDPOINTS
    filling.add_endpoints(
        owners, events=[sample.TYPE], rate_limit={"per_second": BUSY_PER_SECOND, "burst": 1}
    )
    filling.commit_events([BUSY] * 3 * seconds * BUSY_PER_SECOND)
    stage.wake()
    stage.wait(lambda: stage.receiver.stats(BUSY)["count"] > BUSY_ENDPOINTS)
    stage.receiver.reset()
    _start_broadcast()
    time.sleep(seconds)
    return {"backlog_broadcast_per_s": round(stage.receiver.stats(AUDIENCE)["count"] / seconds)}


def _emit_steadily(stage: Stage, seconds: int) -> dict[str, Any]:
    stage.receiver.reset()
    for _ in paced(seconds * PER_SECOND, PER_SECOND):
        emit_now(LIVE)
    stage.wait(lambda: stage.receiver.stats(LIVE)["count"] >= seconds * PER_SECOND)
    return stage.receiver.stats(LIVE)
