"""What a backfill costs, compared with serializing the same rows for `emit_many()`."""

import tracemalloc
from collections.abc import Iterator
from functools import partial
from itertools import batched
from statistics import median
from typing import Any
from unittest.mock import patch

from django.conf import settings
from django.db import connection, transaction
from django.test import override_settings
from rest_framework import serializers

import webhooks_app
from bench.benchmarks import Run
from bench.benchmarks.model_writes import configure, measure
from bench.models import Item, Purchase
from bench.results import Result, at_most
from webhooks_app import endpoints
from webhooks_app.actions.jobs import backfill_steps
from webhooks_app.actions.jobs.job import BATCH_SIZE
from webhooks_app.actions.jobs.runner import run_until_finished
from webhooks_app.connect.bindings import registry
from webhooks_app.models import Endpoint

_INSERT_ITEMS = """
    INSERT INTO bench_item (order_id, sku, quantity, price)
    SELECT %s, 'SKU-' || n, 1, 10
    FROM generate_series(1, %s) AS n
"""


class _ItemSerializer(serializers.ModelSerializer):
    class Meta:
        model = Item
        fields = ("id", "order", "sku", "quantity", "price")


def backfills(run: Run) -> Iterator[Result]:
    """Backfill a small and a large tenant, whose rows follow those of another one. Nothing is sent."""
    sizes = (run.size(1_000, 20), run.size(20_000, 100))
    with run.stage(), configure(), patch.object(backfill_steps, "MAX_UNTRIED", 10**9):
        add_order(run.size(5_000_000, 1_000))
        orders = list(map(add_order, sizes))
        webhooks_app.connect_model(
            Item,
            events={"created": "item.created"},
            serializer=_ItemSerializer,
            tenant="order_id",
            backfill=True,
        )
        for name, order in zip(("small", "large"), orders, strict=True):
            yield _compare(f"model_backfill_{name}", order, run.size(5, 1))
        del registry[Item]


def add_order(line_count: int) -> Purchase:
    """Insert an order with this many lines, without events."""
    order = Purchase.objects.create()
    with connection.cursor() as cursor:
        cursor.execute(_INSERT_ITEMS, [order.pk, line_count])
        cursor.execute("ANALYZE bench_item")
    return order


def _compare(name: str, order: Purchase, round_count: int) -> Result:
    rounds = [
        (measure(partial(_emit_by_hand, order)), measure(partial(_backfill, _add_endpoint(order))))
        for _ in range(round_count)
    ]
    tracemalloc.start()
    _backfill(_add_endpoint(order))
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    metrics = {
        "rows": order.lines.count(),
        "by_hand_cpu_ms": round(median(by_hand.cpu_ms for by_hand, _ in rounds)),
        "queries": median(job.queries for _, job in rounds),
        "cpu_ratio": round(median(job.cpu_ms / by_hand.cpu_ms for by_hand, job in rounds), 2),
        "peak_memory_mb": round(peak_bytes / 1e6, 1),
    }
    return Result(name, metrics, (at_most("cpu_ratio", 2),))


def _add_endpoint(order: Purchase) -> Endpoint:
    with override_settings(WEBHOOKS={**settings.WEBHOOKS, "PULL_ENDPOINTS": True}):
        return endpoints.create_pull(["*"], tenant=order.pk).endpoint


def _backfill(endpoint: Endpoint) -> None:
    job = run_until_finished(endpoints.backfill(endpoint))
    if job.done != job.total:
        raise RuntimeError(f"The backfill has queued {job.done} of {job.total} rows.")


def _emit_by_hand(order: Any) -> None:
    for rows in batched(order.lines.iterator(), BATCH_SIZE, strict=False):
        data = _ItemSerializer(rows, many=True).data
        with transaction.atomic():
            webhooks_app.emit_many(
                {"type": "item.created", "data": item, "tenant": order.pk} for item in data
            )
