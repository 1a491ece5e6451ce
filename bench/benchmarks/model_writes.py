"""What a connected order with many lines adds to a transaction, compared with one `emit()` by hand."""

import os
import time
from collections.abc import Callable, Iterator
from statistics import median
from typing import Any, NamedTuple

from django.conf import settings
from django.db import connection, transaction
from django.test import override_settings
from rest_framework import serializers

import webhooks_app
from bench.benchmarks import Run
from bench.models import Item, Label, PlainItem, PlainPurchase, Purchase
from bench.results import Result, Target, at_most
from bench.usage import resident_mb

VARIANTS = ["unconnected", "by_hand", "connected"]
_Operation = Callable[[Any, list[Any]], Any]


class _ItemSerializer(serializers.ModelSerializer):
    class Meta:
        model = Item
        exclude = ("order",)


class _PurchaseSerializer(serializers.ModelSerializer):
    lines = _ItemSerializer(many=True)

    class Meta:
        model = Purchase
        fields = "__all__"


class Cost(NamedTuple):
    queries: int
    cpu_ms: float
    wal_kb: float


def order_writes(run: Run) -> Iterator[Result]:
    """Create, save and delete an order with many lines, and save one with a few."""
    count = run.size(500, 50)
    rounds = run.size(5, 2)
    with run.stage(), configure():
        _connect()
        yield _compare("create", _create, count, rounds, at_most("connected_cpu_ratio", 1.5))
        yield _compare("save", _save_lines, count, rounds)
        yield _compare("delete", _delete_lines, count, rounds, at_most("connected_cpu_ratio", 2.5))
        targets = (at_most("connected_queries", 20), at_most("connected_cpu_ratio", 6))
        yield _compare("delete_order", _delete_order, count, rounds, *targets)
        yield _compare("save_order", _save_order, 3, 40 * rounds, at_most("connected_cpu_ratio", 2))


def _compare(name: str, operation: _Operation, count: int, round_count: int, *targets: Target) -> Result:
    rounds = [
        {variant: _measure_variant(variant, operation, count) for variant in VARIANTS}
        for _ in range(round_count)
    ]
    metrics: dict[str, Any] = {"lines": count}
    for variant in VARIANTS:
        for metric in Cost._fields:
            values = [getattr(costs[variant], metric) for costs in rounds]
            metrics[f"{variant}_{metric}"] = round(median(values), 1)
        ratios = [costs[variant].cpu_ms / costs["by_hand"].cpu_ms for costs in rounds]
        metrics[f"{variant}_cpu_ratio"] = round(median(ratios), 2)
    return Result(f"model_writes_{name}", metrics, targets)


def import_rows(run: Run) -> Iterator[Result]:
    """Create many small rows in one transaction, and ten times as many."""
    count = run.size(100_000, 1_000)
    with run.stage(), configure():
        webhooks_app.connect_model(Label, events={"created": "label.created"}, serializer=_serialize_label)
        _import(100)
        small_seconds, _ = _import(count // 10)
        before_mb = resident_mb(os.getpid())
        seconds, peak_mb = _import(count)
    metrics = {
        "rows": count,
        "cpu_seconds": round(seconds, 1),
        "ratio_to_a_tenth": round(seconds / small_seconds, 1),
        "further_memory_mb": round(peak_mb - before_mb),
    }
    yield Result("model_import", metrics, (at_most("ratio_to_a_tenth", 12),))


def _connect() -> None:
    webhooks_app.connect_model(
        Purchase,
        events={"created": "order.created", "updated": "order.updated", "deleted": "order.deleted"},
        serializer=_PurchaseSerializer,
        related=["lines"],
        tenant="account",
        owner=lambda order: order,
    )


def _serialize_label(label: Label) -> dict[str, Any]:
    return {"id": label.pk, "name": label.name}


def configure() -> override_settings:
    return override_settings(WEBHOOKS={**settings.WEBHOOKS, "QUEUE": "poll"})


def _create(template: Any, lines: list[Any]) -> Any:
    order = type(template).objects.create()
    for line in lines:
        order.lines.create(sku=line.sku)
    return order


def _save_lines(order: Any, lines: list[Any]) -> Any:
    for line in lines:
        line.quantity += 1
        line.save()
    return order


def _delete_lines(order: Any, _: list[Any]) -> Any:
    order.lines.all().delete()
    return order


def _save_order(order: Any, _: list[Any]) -> Any:
    order.status = "paid"
    order.save()
    return order


def _delete_order(order: Any, _: list[Any]) -> None:
    order.delete()


def _measure_variant(variant: str, operation: _Operation, count: int) -> Cost:
    is_connected = variant == "connected"
    order_model: Any = Purchase if is_connected else PlainPurchase
    line_model: Any = Item if is_connected else PlainItem
    (order,) = order_model.objects.bulk_create([order_model()])
    lines = line_model.objects.bulk_create(line_model(order=order, sku=f"SKU-{n}") for n in range(count))

    def write() -> None:
        if variant == "by_hand" and operation is _delete_order:
            _emit_by_hand(order)
        written = operation(order, lines)
        if variant == "by_hand" and written is not None:
            _emit_by_hand(written)

    return measure(write)


def _emit_by_hand(order: Any) -> None:
    webhooks_app.emit("order.updated", _PurchaseSerializer(order).data, tenant=order.account, owner=order)


def measure(write: Callable[[], None]) -> Cost:
    """Run `write` in a transaction."""
    queries = 0

    def count_query(execute: Callable[..., Any], *arguments: Any) -> Any:
        nonlocal queries
        queries += 1
        return execute(*arguments)

    wal_bytes = _read_wal_position()
    started = time.process_time()
    with connection.execute_wrapper(count_query), transaction.atomic():
        write()
    seconds = time.process_time() - started
    return Cost(queries, seconds * 1e3, (_read_wal_position() - wal_bytes) / 1e3)


def _read_wal_position() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_current_wal_insert_lsn() - '0/0'")
        return int(cursor.fetchone()[0])


def _import(count: int) -> tuple[float, float]:
    """Return the CPU seconds, and the resident memory in MB before the commit releases any."""
    memory: list[float] = []
    started = time.process_time()
    with transaction.atomic():
        transaction.on_commit(lambda: memory.append(resident_mb(os.getpid())))
        for number in range(count):
            Label.objects.create(name=str(number))
    return time.process_time() - started, memory[0]
