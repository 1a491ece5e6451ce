"""Latency from the `emit()` call until the request reaches the receiver."""

import json
import random
import time
from collections.abc import Iterator
from statistics import median
from typing import Any

from django.db import transaction
from django.utils import timezone

from bench import filling, sample
from bench.benchmarks import Run
from bench.celeryapp import simple
from bench.models import Order
from bench.results import Result, at_most
from bench.stage import Stage, per_delivery
from bench.traffic import paced
from webhooks_app.events import emit

TENANT = "tenant"
PER_SECOND = 200


def emit_to_received(run: Run) -> Iterator[Result]:
    """Send events to one endpoint, first one at a time and then at a steady 200 per second."""
    with run.stage() as stage:
        filling.add_endpoints([(TENANT, stage.receiver.endpoint("fast"))])
        stage.start_worker()
        _idle(stage, 20)
        yield Result("latency_idle", _idle(stage, run.size(200, 40)), (at_most("simple_ratio", 1.3),))
        with stage.profiling():
            busy = _steady(stage, PER_SECOND * run.size(15, 3))
        yield Result("latency_200_per_s", busy, (at_most("p50_ms", 12), at_most("p95_ms", 30)))


def _idle(stage: Stage, count: int) -> dict[str, Any]:
    """Emit events one at a time, alternating with a minimal Celery task that signs and sends a request."""
    stage.receiver.reset()
    for _ in range(count):
        for send in (emit_now, lambda: _call_simple(stage)):
            send()
            # This interval is not a multiple of any of the worker's polling intervals.
            time.sleep(random.uniform(0.04, 0.08))
    stage.wait(lambda: stage.receiver.count() >= 2 * count)
    metrics, other = stage.receiver.stats("fast"), stage.receiver.stats("simple")
    return {
        **metrics,
        "simple_p50_ms": other["p50_ms"],
        "simple_ratio": round(metrics["p50_ms"] / other["p50_ms"], 2),
    }


def _call_simple(stage: Stage) -> None:
    body = json.dumps(sample.data(t=time.monotonic()), separators=(",", ":"))
    url = f"http://127.0.0.1:{stage.receiver.port}/simple/0/"
    with transaction.atomic():
        order = Order.objects.create(name="order", note=body, placed_at=timezone.now())
        transaction.on_commit(lambda: simple.apply_async((url, order.pk), queue="webhooks"))


def _steady(stage: Stage, count: int) -> dict[str, Any]:
    stage.receiver.reset()
    meter, started = stage.meter(), time.monotonic()
    durations = []
    for number in range(count):
        time.sleep(max(0.0, started + number / PER_SECOND - time.monotonic()))
        durations.append(emit_now())
    waiting = stage.messages()
    stage.wait(lambda: stage.receiver.count() >= count)
    metrics = per_delivery(meter, count, time.monotonic() - started)
    return {
        **metrics,
        **stage.receiver.stats("fast"),
        "emit_ms": round(median(durations) * 1000, 2),
        "messages_left": waiting,
    }


def emit_now(tenant: str = TENANT) -> float:
    """Emit an event that contains the current time, and return the seconds taken to commit it."""
    started = time.monotonic()
    with transaction.atomic():
        emit(sample.TYPE, sample.data(t=started), tenant=tenant)
    return time.monotonic() - started


def emit_steadily(stage: Stage, count: int, per_second: float) -> dict[str, Any]:
    """Emit events at a steady rate, wait until they arrive, and return the receiver's statistics."""
    stage.receiver.reset()
    for _ in paced(count, per_second):
        emit_now()
    stage.wait(lambda: stage.receiver.count() >= count, progress=stage.receiver.count)
    return stage.receiver.stats("fast")
