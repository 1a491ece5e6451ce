"""The disk space of events and deliveries, and the WAL that writing and pruning them causes."""

import random
import string
import time
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from itertools import batched, islice
from typing import Any

from django.db import connection, transaction
from django.utils import timezone

from bench import filling, sample, workload
from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.stage import Stage
from bench.usage import cpu_per_event
from webhooks_app.actions.retention.prune import prune
from webhooks_app.events import emit, emit_many
from webhooks_app.models import Attempt, OutboxEntry, OwnerSequence, Tenant

TABLE_PREFIX = "webhooks_app_"
COUNTERS = OwnerSequence._meta.db_table
TENANTS = [f"tenant-{number}" for number in range(workload.TENANTS)]
EVENTS_PER_OWNER = 3
RETENTION = timedelta(days=30)
# The tables stop growing in the second period.
PERIODS = 3
PRUNES_PER_PERIOD = 10
# With the default `max_wal_size`, PostgreSQL starts a checkpoint after about 530 MB. `prune_backlog` divides
# that by a million, and multiplies it by the number of its events.
WAL_BYTES_PER_CHECKPOINT_AND_EVENT = 530
ROUNDS = 20  # How often the two sides of a comparison alternate.
LARGE_EVENT_LINES = 2_200  # About 200 kB.
_ID_CHARACTERS = string.ascii_letters + string.digits


def measure_steady_state(run: Run) -> Iterator[Result]:
    """Measure the space per kept event after several retention periods, without and with a delivery."""
    kept_events = run.size(8_000, 1_000)
    alone = _run_periods(run, kept_events, has_endpoints=False)
    delivered = _run_periods(run, kept_events, has_endpoints=True)
    metrics = {
        "kept_events": kept_events,
        "event_kb": alone["kb"],
        "delivery_kb": round(delivered["kb"] - alone["kb"], 2),
        "event_wal_kb": alone["wal_kb"],
        "delivery_wal_kb": round(delivered["wal_kb"] - alone["wal_kb"], 2),
        "owner_bytes": delivered["owner_bytes"],
    }
    yield Result("disk_growth", metrics)
    yield Result("disk_retries", _exhaust_retries(run))


def _run_periods(run: Run, kept_events: int, *, has_endpoints: bool) -> dict[str, float]:
    """Emit each event in its own transaction, and regularly prune all but the newest `kept_events`."""
    events = _iter_events()
    with run.stage() as stage, _frequent_autovacuum():
        if has_endpoints:
            _add_endpoints(stage)
        stage.start_worker(is_standalone=True)
        before = read_table_sizes()
        started_at: deque[datetime] = deque(maxlen=PRUNES_PER_PERIOD)
        for _ in range(PERIODS):
            wal_before = _read_wal_position()
            for _ in range(PRUNES_PER_PERIOD):
                started_at.append(timezone.now())
                for _ in range(kept_events // PRUNES_PER_PERIOD):
                    with transaction.atomic():
                        emit(**next(events))
                stage.wait(stage.is_idle)
                prune(now=started_at[0] + RETENTION)
                time.sleep(1)  # Autovacuum gets its turn, as it would between hourly runs.
        wal_bytes = _read_wal_position() - wal_before
        growth = Counter(read_table_sizes()) - Counter(before)
        counter_bytes = growth.pop(COUNTERS)
        return {
            "kb": round(growth.total() / kept_events / 1000, 2),
            "wal_kb": round(wal_bytes / kept_events / 1000, 2),
            "owner_bytes": round(counter_bytes / OwnerSequence.objects.count()),
        }


def compare_sizes(run: Run) -> Iterator[Result]:
    """Measure what a delivered event of each size costs until it is pruned, and what pruning it costs."""
    payloads = workload.build_payloads()
    large_lines = [line for lines in payloads for line in lines][:LARGE_EVENT_LINES]
    for name, count, choices in (
        ("small", run.size(6_000, 1_000), None),
        ("realistic", run.size(4_000, 1_000), payloads),
        ("large", run.size(500, 100), [large_lines]),
    ):
        generator = random.Random(3)
        events = list(islice(_iter_events(), count))
        if choices is not None:
            events = [
                event | {"data": {"lines": generator.choice(choices)}, "owner": None} for event in events
            ]
        yield Result(f"event_sizes_{name}", _measure_events(run, events))


def _measure_events(run: Run, events: list[dict[str, Any]]) -> dict[str, float]:
    """Emit each event in its own transaction while a worker runs, and then prune them all."""
    with run.stage() as stage:
        _add_endpoints(stage)
        stage.start_worker(is_standalone=True)
        before = read_table_sizes()
        wal_before = _read_wal_position()
        meter = stage.meter()
        with _frequent_autovacuum():
            emitter_seconds = 0.0
            for chunk in batched(events, len(events) // ROUNDS, strict=True):
                started_at = time.thread_time()
                for event in chunk:
                    with transaction.atomic():
                        emit(**event)
                emitter_seconds += time.thread_time() - started_at
                stage.wait(stage.is_idle, progress=stage.receiver.count)
                run.pause()
        growth = Counter(read_table_sizes()) - Counter(before)
        del growth[COUNTERS]
        metrics = {
            **cpu_per_event(meter.used(), emitter_seconds, len(events)),
            "kb": round(growth.total() / len(events) / 1000, 2),
            "wal_kb": round((_read_wal_position() - wal_before) / len(events) / 1000, 2),
        }
        filling.analyze()
        meter = stage.meter()
        pruned_count = prune(now=timezone.now() + RETENTION).events
        used = meter.used()
    return metrics | {"prune_cpu_ms": round((used["bench"] + used["postgres"]) / pruned_count * 1000, 3)}


def _exhaust_retries(run: Run) -> dict[str, float]:
    """Measure the space of events whose only delivery fails 13 times, before and after compacting."""
    attempts = 13
    with run.stage() as stage:
        stage.start_worker(is_standalone=True)
        policy = {"waits": [1] * (attempts - 1), "jitter": 0.0, "breaker": False}
        _add_endpoints(stage, "&status=500", policy_overrides=policy)
        before = _read_total_size(compact=True)
        events = _iter_events()
        with transaction.atomic():
            emit_many(next(events) | {"tenant": tenant} for tenant in TENANTS)
        stage.wait(stage.is_idle, progress=stage.receiver.count)
        return {
            "attempts": Attempt.objects.filter(http_status=500).count() / len(TENANTS),
            "kb": round((_read_total_size() - before) / len(TENANTS) / 1000, 1),
            "compacted_kb": round((_read_total_size(compact=True) - before) / len(TENANTS) / 1000, 1),
        }


def prune_backlog(run: Run) -> Iterator[Result]:
    """Measure the WAL of pruning delivered events. The oldest tenth belongs to a tenant who keeps them."""
    count = run.size(50_000, 10_000)
    events = _iter_events()
    with run.stage() as stage:
        _add_endpoints(stage)
        Tenant.objects.create(id="archive", retention_days=365)
        stage.start_worker()
        filling.commit_events(["archive"] * (count // 10))
        for _ in range(count // 100):
            with transaction.atomic():
                emit_many(next(events) for _ in range(100))
            # A worker that falls behind takes the tenants in turn, and stores their events in another order.
            stage.wait(lambda: not OutboxEntry.objects.filter(dispatched_at=None, set_aside_at=None).exists())
        stage.wait(stage.is_idle, progress=stage.receiver.count)
        with connection.cursor() as cursor:
            cursor.execute("VACUUM ANALYZE")
        stage.servers.checkpoint()
        positions = [_read_wal_position()]

        def checkpoint_if_due() -> bool:
            if _read_wal_position() - positions[-1] > count * WAL_BYTES_PER_CHECKPOINT_AND_EVENT:
                stage.servers.checkpoint()
                positions.append(_read_wal_position())
            return True

        result = prune(now=timezone.now() + RETENTION, should_continue=checkpoint_if_due)
        wal_kb = round((_read_wal_position() - positions[0]) / result.events / 1000, 2)
    metrics = {"events": result.events, "checkpoints": len(positions) - 1, "wal_kb": wal_kb}
    yield Result("prune_backlog", metrics, (at_most("wal_kb", 3.0),))


def _add_endpoints(stage: Stage, options: str = "", **values: Any) -> None:
    urls = [stage.receiver.endpoint("site", host=tenant) + f"?site=1{options}" for tenant in TENANTS]
    filling.add_endpoints(list(zip(TENANTS, urls, strict=True)), **values)


def _iter_events() -> Iterator[dict[str, Any]]:
    """Yield events of about 800 bytes. Like those of a payment service, they have several random IDs."""
    generator = random.Random(1)

    def draw_id(prefix: str) -> str:
        return f"{prefix}_{''.join(generator.choices(_ID_CHARACTERS, k=24))}"

    while True:
        tenant = generator.choice(TENANTS)
        order_id = draw_id("ord")
        for _ in range(EVENTS_PER_OWNER):
            data = {
                "id": order_id,
                **{name: draw_id(name[:3]) for name in ("customer", "invoice", "payment", "shipment")},
                "currency": "eur",
                "status": "awaiting_pickup",
                "description": "Two articles with standard shipping to the billing address",
                "receipt_url": f"https://www.example.com/receipts/{draw_id('rec')}",
                "lines": [
                    {"id": draw_id("line"), "price": draw_id("price"), "amount": generator.randrange(99_999)}
                    for _ in range(2)
                ],
            }
            yield {"type": sample.TYPE, "data": data, "tenant": tenant, "owner": ("order", order_id)}


@contextmanager
def _frequent_autovacuum() -> Iterator[None]:
    """Let autovacuum check the tables every second. Its thresholds stay as they are."""
    with connection.cursor() as cursor:
        cursor.execute("ALTER SYSTEM SET autovacuum_naptime = 1")
        cursor.execute("SELECT pg_reload_conf()")
    try:
        yield
    finally:
        with connection.cursor() as cursor:
            cursor.execute("ALTER SYSTEM RESET autovacuum_naptime")
            cursor.execute("SELECT pg_reload_conf()")


def _read_wal_position() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
        return int(cursor.fetchone()[0])


def _read_total_size(*, compact: bool = False) -> int:
    if compact:
        with connection.cursor() as cursor:
            cursor.execute(f"VACUUM FULL {', '.join(read_table_sizes())}")
    return sum(read_table_sizes().values())


def read_table_sizes() -> dict[str, int]:
    """Return the size in bytes of each of the app's tables, including its indexes and TOAST data."""
    with connection.cursor() as cursor:
        cursor.execute(
            """SELECT relname, pg_total_relation_size(relid) FROM pg_stat_user_tables
            WHERE starts_with(relname, %s) ORDER BY relname""",
            [TABLE_PREFIX],
        )
        return dict(cursor.fetchall())
