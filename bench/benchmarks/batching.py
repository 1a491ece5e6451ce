"""Endpoints that receive several events per request."""

import time
from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from math import ceil
from statistics import median
from unittest import mock

from django.db.models import Min
from django.utils import timezone

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_least, at_most
from bench.stage import Stage, per_delivery
from webhooks_app.core.states import AttemptResult
from webhooks_app.db import transactions
from webhooks_app.destinations import https
from webhooks_app.models import Attempt, Delivery, EndpointState
from webhooks_app.worker import inline

BATCH = {"max_events": 100, "max_seconds": 5}
_MAX_WAIT_SQL = """SELECT max(extract(epoch FROM a.created_at - d.created_at))
FROM webhooks_app_attempt a JOIN webhooks_app_delivery d ON d.id = a.delivery_id
WHERE a.batch_id IS NOT NULL"""


def compare_backlogs(run: Run) -> Iterator[Result]:
    """Send backlogs with and without batches, alternating in one worker."""
    events = run.size(5_000, 2_000)
    with run.stage() as stage:
        for name, batch in (("single", None), ("batched", BATCH)):
            filling.add_endpoints([(name, stage.receiver.endpoint(name))], batch=batch)
            slow_url = stage.receiver.endpoint(f"slow-{name}", wait_ms=100)
            filling.add_endpoints([(f"slow-{name}", slow_url)], batch=batch, ordering="fifo")
        stage.start_worker()
        _drain(stage, ["single", "batched"] * 500)
        cpu_ratio = median(
            _count_cpu(_drain(stage, ["batched"] * events)) / _count_cpu(_drain(stage, ["single"] * events))
            for _ in range(run.size(3, 1))
        )
        single = _drain(stage, ["slow-single"] * 30)
        batched = _drain(stage, ["slow-batched"] * events)
    fifo_ratio = (events / batched["seconds"]) / (30 / single["seconds"])
    metrics = {"fifo_ratio": round(fifo_ratio, 1), "cpu_ratio": round(cpu_ratio, 2)}
    yield Result("batches", metrics, (at_least("fifo_ratio", 30), at_most("cpu_ratio", 0.7)))


def compare_endpoint_counts(run: Run) -> Iterator[Result]:
    """Give each of 30 and of 300 endpoints the same events, so that all their batches are due together."""
    cpu, lateness = {}, {}
    for count in (30, 300):
        with run.stage() as stage:
            tenants = [f"tenant-{number}" for number in range(count)]
            url = stage.receiver.endpoint("batched")
            filling.add_endpoints([(tenant, url) for tenant in tenants], batch=BATCH)
            stage.start_worker()
            cpu[count] = median(_count_cpu(_drain(stage, tenants * 10)) for _ in range(run.size(3, 1)))
            with transactions.open_cursor("default") as tx:
                ((seconds,),) = tx.query(_MAX_WAIT_SQL, {})
            lateness[count] = float(seconds) - BATCH["max_seconds"]
    metrics = {
        "cpu_us_with_30": cpu[30],
        "cpu_us_with_300": cpu[300],
        "cpu_ratio": round(cpu[300] / cpu[30], 2),
        "max_late_s": round(max(lateness.values()), 2),
    }
    yield Result("batch_endpoints", metrics, (at_most("cpu_ratio", 1.3), at_most("max_late_s", 2)))


def drain_after_outage(run: Run) -> Iterator[Result]:
    """Count the requests for a backlog after 12 simulated hours of the status 503, under `standard`."""
    events = run.size(10_000, 3_000)
    offset = timedelta()
    transport = mock.Mock()
    transport.post.return_value = AttemptResult(error="status_5xx", http_status=503)
    with (
        run.stage() as stage,
        mock.patch.object(https, "transport", return_value=transport),
        mock.patch.object(transactions, "translate", lambda at: at + offset),
    ):
        filling.add_endpoints([("batched", stage.receiver.endpoint("batched"))], batch=BATCH)
        EndpointState.objects.update(delivered=1, last_success_at=timezone.now() - timedelta(minutes=1))
        filling.commit_events(["batched"] * events)
        inline.run()
        while Delivery.objects.filter(state="pending").exists():
            next_at = EndpointState.objects.aggregate(at=Min("next_at"))["at"]
            offset = max(offset, next_at - timezone.now() + timedelta(seconds=1))
            if offset >= timedelta(hours=12) and not transport.post.return_value.ok:
                transport.post.return_value = AttemptResult(http_status=200)
                transport.post.reset_mock()
            inline.run()
        delivered = Attempt.objects.filter(status="succeeded").count()
    metrics = {"events": events, "delivered": delivered, "requests": transport.post.call_count}
    yield Result("batch_outage", metrics, (at_least("delivered", events), at_most("requests", events // 10)))


def _drain(stage: Stage, tenants: list[str]) -> dict[str, float]:
    """Send one event for each listed tenant. `Stage.measure()` would wait for as many requests."""
    min_requests = sum(
        count if tenant.endswith("single") else ceil(count / BATCH["max_events"])
        for tenant, count in Counter(tenants).items()
    )
    stage.receiver.reset()
    filling.commit_events(tenants)
    meter = stage.meter()
    started = time.monotonic()
    stage.wake()
    # Polling the database during the whole run would add to its CPU time.
    stage.wait(lambda: stage.receiver.count() >= min_requests, progress=stage.receiver.count)
    stage.wait(stage.is_idle)
    return per_delivery(meter, len(tenants), time.monotonic() - started)


def _count_cpu(metrics: dict[str, float]) -> float:
    return metrics["cpu_us_per_delivery"] + metrics["pg_cpu_us_per_delivery"]
