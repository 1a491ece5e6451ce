"""The effect of a million waiting delayed deliveries on the throughput and latency of live events."""

import time
from collections.abc import Iterator
from operator import truediv
from statistics import median
from typing import Any

from django.db import connection, transaction
from django.db.models.functions import Now

from bench import filling
from bench.benchmarks import Run
from bench.benchmarks.latency import PER_SECOND, TENANT, emit_steadily
from bench.results import Result, at_most
from bench.stage import Stage
from webhooks_app.models import Delivery, EndpointState

# Half of the delayed deliveries wait at the endpoint that gets the live events, and half at these others.
OTHER_ENDPOINTS = 1_000
# Negative event IDs cannot collide with those of the live events.
_DELAYED = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at, attempts,
step, deferrals, lapses, position, occurred_at, last_error, created_at, started_at, delayed_until)
SELECT endpoint, -n, 'pending', %(priority)s, due, 0, 0, 0, 0, 0, now(), '', now(), due, due
FROM unnest(%(endpoints)s::bigint[]) endpoint, generate_series(1, %(per_endpoint)s) n,
LATERAL (SELECT now() + interval '1 day' + n * interval '1 s' AS due) AS times"""


def delayed_deliveries(run: Run) -> Iterator[Result]:
    """Alternate between delivery tables with and without delayed deliveries, and compare adjacent rounds."""
    count = run.size(1_000_000, 20_000)
    rounds: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    with run.stage() as stage:
        _prepare(stage, count)
        has_delayed = True
        for _ in range(run.size(24, 2)):
            rounds[has_delayed].append(_measure(run, stage))
            has_delayed = not has_delayed
            _swap_tables()
            rounds[has_delayed].append(_measure(run, stage))
    metrics: dict[str, Any] = {"delayed": count}
    ratios = {}
    for key in rounds[False][0]:
        without = [result[key] for result in rounds[False]]
        with_delayed = [result[key] for result in rounds[True]]
        metrics[f"without_{key}"] = round(median(without), 2)
        metrics[f"with_{key}"] = round(median(with_delayed), 2)
        ratios[key] = median(map(truediv, with_delayed, without, strict=True))
    metrics["throughput_cost"] = round(1 - ratios["per_s"], 3)
    metrics["latency_cost"] = round(ratios["p50_ms"] - 1, 3)
    yield Result("delayed", metrics, (at_most("throughput_cost", 0.05), at_most("latency_cost", 0.05)))


def _prepare(stage: Stage, delayed: int) -> None:
    """Start the worker, add the delayed deliveries, and create a second delivery table without them."""
    url = stage.receiver.endpoint("fast")
    live = filling.add_endpoints([(TENANT, url)])
    others = filling.add_endpoints([("other", url)] * OTHER_ENDPOINTS)
    stage.start_worker()  # This waits until no delivery is pending.
    with connection.cursor() as cursor:
        for ids in (live, others):
            values: dict[str, Any] = {"endpoints": ids, "per_endpoint": delayed // 2 // len(ids)}
            cursor.execute(_DELAYED, {**values, "priority": int(Delivery.Priority.DELAYED)})
        cursor.execute("CREATE TABLE other_delivery (LIKE webhooks_app_delivery INCLUDING ALL)")
        cursor.execute("ALTER TABLE other_delivery ALTER id RESTART WITH 5000000")
        cursor.execute("SELECT reloptions FROM pg_class WHERE relname = 'webhooks_app_delivery'")
        for option in cursor.fetchone()[0] or ():
            cursor.execute(f"ALTER TABLE other_delivery SET ({option})")
        cursor.execute("VACUUM ANALYZE")
        cursor.execute("CHECKPOINT")
    _schedule_endpoints()
    _measure_throughput(stage, 500)


def _swap_tables() -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("ALTER TABLE webhooks_app_delivery RENAME TO swapped_delivery")
        cursor.execute("ALTER TABLE other_delivery RENAME TO webhooks_app_delivery")
        cursor.execute("ALTER TABLE swapped_delivery RENAME TO other_delivery")
    _schedule_endpoints()


def _schedule_endpoints() -> None:
    """Set the due times in the state rows to match the current delivery table."""
    first = Delivery.objects.filter(state="pending").order_by("pk").first()
    due_at = first.due_at if first else None
    EndpointState.objects.update(due_at=due_at, next_at=due_at)


def _measure(run: Run, stage: Stage) -> dict[str, float]:
    per_second = _measure_throughput(stage, run.size(5_000, 1_000))
    latency = emit_steadily(stage, PER_SECOND, PER_SECOND)
    # The next round may use the other table, so the results must be recorded first.
    stage.wait(lambda: not Delivery.objects.filter(state="pending", due_at__lte=Now()).exists())
    return {"per_s": per_second, "p50_ms": latency["p50_ms"], "p95_ms": latency["p95_ms"]}


def _measure_throughput(stage: Stage, count: int) -> float:
    """Return the requests per second. `Stage.measure()` would wait for the delayed deliveries too."""
    stage.receiver.reset()
    filling.commit_events([TENANT] * count)
    started = time.monotonic()
    stage.wake()
    stage.wait(lambda: stage.receiver.count() >= count, progress=stage.receiver.count)
    return float(count / (stage.receiver.stats("fast")["last_at"] - started))
