"""Recovery from a long outage while another tenant has live traffic."""

import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

from django.utils import timezone

from bench import filling, old_rows
from bench.benchmarks import Run
from bench.benchmarks.latency import emit_now
from bench.results import Result, at_most
from bench.stage import Stage
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Endpoint, Job

LIVE, DOWN = "live", "down"
PER_SECOND = 50
TIMEOUT_SECONDS = 300.0
ACTOR = operator("command", "bench")


def recovery_during_traffic(run: Run) -> Iterator[Result]:
    """Measure the time to requeue dead deliveries, and another endpoint's latency during that time.

    The first run uses a paused endpoint to measure only the queueing. The second uses an active endpoint,
    which receives deliveries as they are queued, and keeps measuring while they are sent.
    """
    dead, duration = run.size(100_000, 5_000), run.size(20, 4)
    with run.stage() as stage:
        url = stage.receiver.endpoint
        paused, down, _ = filling.add_endpoints([(DOWN, url("paused")), (DOWN, url(DOWN)), (LIVE, url(LIVE))])
        old_rows.fill(DOWN, [paused, down], 2 * dead, state="exhausted")
        pause(ACTOR, Endpoint.objects.get(pk=paused))
        stage.start_worker()
        baseline = _emit_steadily(stage, duration, lambda: True)
        scenarios = {
            "queueing": _run_scenario(stage, paused, 1),
            "sending": _run_scenario(stage, down, 2 * duration),
        }
        ticks = stage.ticks
    metrics: dict[str, Any] = {"dead": dead, **_prefix_metrics("baseline", baseline)}
    for name, scenario in scenarios.items():
        metrics |= _prefix_metrics(name, scenario)
        metrics[f"{name}_p95_ratio"] = round(scenario["p95_ms"] / baseline["p95_ms"], 2)
    metrics["ticks_needed"] = ticks
    targets = [
        target
        for name in scenarios
        for target in (at_most(f"{name}_queued_s", 30), at_most(f"{name}_p95_ratio", 1.5))
    ]
    yield Result("recovery", metrics, tuple(targets))


def _run_scenario(stage: Stage, endpoint_id: int, seconds: float) -> dict[str, Any]:
    """Recover one endpoint during live traffic, and return the live latencies and the job's metrics."""
    started = time.monotonic()
    job = recover(ACTOR, Endpoint.objects.get(pk=endpoint_id), since=timezone.now() - timedelta(days=30))
    response_seconds = time.monotonic() - started
    stats = _emit_steadily(stage, seconds, lambda: _is_job_finished(job))
    job.refresh_from_db()
    if job.state != Job.State.SUCCEEDED or job.started_at is None or job.finished_at is None:
        raise RuntimeError(f"The recovery job ended in state {job.state}: {job.error}")
    return {
        **stats,
        "queued": job.done,
        "response_s": round(response_seconds, 2),
        "started_after_s": round((job.started_at - job.created_at).total_seconds(), 2),
        "queued_s": round((job.finished_at - job.created_at).total_seconds(), 1),
    }


def _emit_steadily(stage: Stage, seconds: float, is_finished: Callable[[], bool]) -> dict[str, Any]:
    """Emit at a steady rate for a minimum time and until `is_finished()`, and return the latencies."""
    stage.receiver.reset()
    meter, started, count = stage.meter(), time.monotonic(), 0
    while count < seconds * PER_SECOND or count % PER_SECOND or not is_finished():
        if time.monotonic() - started > TIMEOUT_SECONDS:
            raise TimeoutError(f"The recovery did not finish within {TIMEOUT_SECONDS:.0f} seconds.")
        time.sleep(max(0.0, started + count / PER_SECOND - time.monotonic()))
        emit_now(LIVE)
        count += 1
    used, elapsed = meter.used(), time.monotonic() - started
    # The number of cores used by the benchmark and by unrelated processes.
    others = used.pop("others") / elapsed
    cores = {"cores": round(sum(used.values()) / elapsed, 2), "other_cores": round(others, 2)}
    sent = stage.receiver.stats(DOWN)["count"]
    stage.wait(lambda: stage.receiver.stats(LIVE)["count"] >= count)
    return {**stage.receiver.stats(LIVE), "recovered_per_s": round(sent / elapsed), **cores}


def _is_job_finished(job: Job) -> bool:
    return Job.objects.filter(pk=job.pk, finished_at__isnull=False).exists()


def _prefix_metrics(name: str, scenario: dict[str, Any]) -> dict[str, Any]:
    excluded = ("timed", "open", "peak", "last_at", "p99_ms")
    return {f"{name}_{key}": value for key, value in scenario.items() if key not in excluded}
