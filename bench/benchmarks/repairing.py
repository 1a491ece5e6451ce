"""Recovering and withdrawing 50,000 and 500,000 events of 500 tenants, with the workers stopped."""

import os
import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from typing import Any

from django.db import connection
from django.utils import timezone

from bench import filling, sample
from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.usage import cpu_seconds, resident_mb
from webhooks_app import recover_all, withdraw_events
from webhooks_app.models import Delivery, EndpointState

SCALE = 10
TENANTS = 500

_ENTRIES = """INSERT INTO webhooks_app_outboxentry
(event_id, type, tenant_id, environment, body, occurred_at, recorded_at, dispatched_at, failures)
SELECT 'evt_' || lpad(n::text, 26, '0'), %(type)s, 'tenant-' || mod(n, %(tenants)s), 'live',
convert_to('{"data":"' || repeat('x', 489) || '"}', 'UTF8'), %(now)s, %(now)s, %(now)s, 0
FROM generate_series(1, %(count)s) AS n"""
_EVENTS = """INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at,
recorded_at, outbox_alias, outbox_id, fanned_out_at, fan_out_cursor)
SELECT event_id, type, tenant_id, environment, occurred_at, recorded_at, 'default', id, dispatched_at, 0
FROM webhooks_app_outboxentry ORDER BY id"""
# A third of the events have failed, a third wait for a retry, and a third were never queued.
_DELIVERIES = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at,
finished_at, attempts, step, deferrals, lapses, position, occurred_at, last_error, created_at)
SELECT p.id, e.id, CASE WHEN mod(e.id, 3) = 0 THEN 'exhausted' ELSE 'pending' END, 1,
CASE WHEN mod(e.id, 3) = 1 THEN e.occurred_at + interval '1 day' END,
CASE WHEN mod(e.id, 3) = 0 THEN e.occurred_at END, 1, 1, 0, 0, 0, e.occurred_at, 'dns', e.occurred_at
FROM webhooks_app_event e JOIN webhooks_app_endpoint p USING (tenant_id)
WHERE mod(e.id, 3) < 2 ORDER BY e.id"""


def repair_scaling(run: Run) -> Iterator[Result]:
    """Compare each operation at two sizes. A time ratio of 10 means that it is linear."""
    _measure(run, 10, tenants=2)  # Load the modules first.
    count = run.size(50_000, 2_000)
    small = _measure(run, count)
    large = _measure(run, count * SCALE)
    for operation, figures in small.items():
        metrics: dict[str, float] = {"small_events": count, "large_events": count * SCALE}
        for name, value in figures.items():
            metrics[f"small_{name}"] = round(value, 1)
            metrics[f"large_{name}"] = round(large[operation][name], 1)
            metrics[f"{name.rpartition('_')[0]}_ratio"] = round(large[operation][name] / value, 2)
        targets = (at_most("elapsed_ratio", 12), at_most("cpu_ratio", 12), at_most("memory_ratio", 1.2))
        yield Result(operation, metrics, targets)


def _measure(run: Run, count: int, *, tenants: int = TENANTS) -> dict[str, dict[str, float]]:
    """Recover every event at endpoints that were disabled as failing, and then withdraw every event."""
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        filling.add_endpoints([(f"tenant-{number}", url) for number in range(tenants)])
        now = timezone.now()
        EndpointState.objects.update(enabled=False, disabled_reason="failing", disabled_at=now)
        with connection.cursor() as cursor:
            cursor.execute(_ENTRIES, {"type": sample.TYPE, "tenants": tenants, "count": count, "now": now})
            cursor.execute(_EVENTS)
            cursor.execute(_DELIVERIES)
        since = now - timedelta(hours=1)
        recovery = _time(partial(recover_all, since=since, enable=True))
        _check_deliveries(count, state="pending", due_at__lte=timezone.now())
        withdrawal = _time(partial(withdraw_events, sample.TYPE, since=since))
        _check_deliveries(count, state="cancelled")
    return {"recover_all": recovery, "withdraw": withdrawal}


def _check_deliveries(count: int, **conditions: Any) -> None:
    if Delivery.objects.filter(**conditions).count() != count:
        raise RuntimeError(f"The operation did not leave {count} deliveries with {conditions}.")


def _time(operation: Callable[..., object]) -> dict[str, float]:
    """Return an operation's times, and this process's highest resident memory after any of its batches."""
    filling.analyze()
    memory = [0.0]

    def sample_memory(_: object) -> None:
        memory[0] = max(memory[0], resident_mb(os.getpid()))

    started_at = time.monotonic()
    cpu_before = _read_cpu_seconds()
    operation(progress=sample_memory)
    return {
        "elapsed_s": time.monotonic() - started_at,
        "cpu_s": _read_cpu_seconds() - cpu_before,
        "memory_mb": memory[0],
    }


def _read_cpu_seconds() -> float:
    """Return the CPU time of this process and its PostgreSQL backend."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return time.process_time() + cpu_seconds(*cursor.fetchone())
