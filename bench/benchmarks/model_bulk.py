"""What `connect_model()` adds to bulk writes, compared with `emit_many()` by hand and with plain Django."""

from collections.abc import Callable, Iterator
from functools import partial
from statistics import median
from typing import Any
from unittest.mock import patch

from django.db.models import F, QuerySet
from rest_framework import serializers

import webhooks_app
from bench.benchmarks import Run
from bench.benchmarks.model_writes import Cost, configure, measure
from bench.models import Item, Label, PlainItem, PlainPurchase, Purchase
from bench.results import Result, at_most
from webhooks_app.connect.bindings import registry

_FIELDS = ("id", "order", "sku", "quantity", "price")
# Writes the lines of an order, and returns them as the project would read them for its events.
_Operation = Callable[[Any, list[Any]], Any]


class _ItemSerializer(serializers.ModelSerializer):
    class Meta:
        model = Item
        fields = _FIELDS


def _serialize_item(item: Any) -> dict[str, Any]:
    return {"id": item.pk, "order": item.order_id, "sku": item.sku, "quantity": item.quantity}


def bulk_writes(run: Run) -> Iterator[Result]:
    """Insert and update many rows with each kind of serializer, and write rows of an unconnected model."""
    count = run.size(1_000, 50)
    rounds = run.size(7, 2)
    operations = {"create": _create, "update": _update, "bulk_update": _bulk_update}
    with run.stage(), configure():
        for kind, serializer in {"drf": _ItemSerializer, "function": _serialize_item}.items():
            webhooks_app.connect_model(
                Item, events={"created": "item.created", "updated": "item.updated"}, serializer=serializer
            )
            for name, operation in operations.items():
                yield _compare(f"{name}_{kind}", operation, serializer, count=count, round_count=rounds)
            if kind == "function":
                yield _compare_unconnected(run.size(200, 10), 3 * rounds)
            del registry[Item]


def _create(order: Any, lines: list[Any]) -> Any:
    model = order.lines.model
    return model.objects.bulk_create(model(order=order, sku=line.sku) for line in lines)


def _update(order: Any, _: list[Any]) -> Any:
    order.lines.update(quantity=F("quantity") + 1)
    return order.lines.all()


def _bulk_update(order: Any, lines: list[Any]) -> Any:
    for line in lines:
        line.quantity += 1
    order.lines.model.objects.bulk_update(lines, ["quantity"])
    return lines


def _compare(name: str, operation: _Operation, serializer: Any, *, count: int, round_count: int) -> Result:
    def emit_by_hand(order: Any, lines: list[Any]) -> None:
        rows = operation(order, lines)
        data = serializer(rows, many=True).data if isinstance(serializer, type) else map(serializer, rows)
        webhooks_app.emit_many({"type": "item.updated", "data": each} for each in data)

    rounds = [
        (_measure(emit_by_hand, PlainPurchase, PlainItem, count), _measure(operation, Purchase, Item, count))
        for _ in range(round_count)
    ]
    metrics = {
        "rows": count,
        "by_hand_queries": median(by_hand.queries for by_hand, _ in rounds),
        "by_hand_cpu_ms": round(median(by_hand.cpu_ms for by_hand, _ in rounds), 1),
        "connected_queries": median(connected.queries for _, connected in rounds),
        "connected_cpu_ratio": round(median(new.cpu_ms / by_hand.cpu_ms for by_hand, new in rounds), 2),
    }
    targets = (at_most("connected_queries", 30), at_most("connected_cpu_ratio", 2))
    return Result(f"model_bulk_{name}", metrics, targets)


def _measure(operation: _Operation, order_model: Any, line_model: Any, count: int) -> Cost:
    order = order_model.objects.create()
    with webhooks_app.suppress_model_events():
        lines = line_model.objects.bulk_create(line_model(order=order, sku=f"SKU-{n}") for n in range(count))
    return measure(partial(operation, order, lines))


def _compare_unconnected(count: int, round_count: int) -> Result:
    """Run the smallest statements with the app's wrappers of `QuerySet`, and with Django's own methods."""

    def write() -> None:
        for _ in range(count):
            (label,) = Label.objects.bulk_create([Label()])
            Label.objects.filter(pk=label.pk).update(name="new")

    originals = {name: getattr(QuerySet, name).__wrapped__ for name in ("update", "bulk_create")}
    ratios = []
    for _ in range(round_count):
        with patch.multiple(QuerySet, **originals):
            plain = measure(write)
        ratios.append(measure(write).cpu_ms / plain.cpu_ms)
    metrics = {"cpu_ratio": round(median(ratios), 2)}
    return Result("model_bulk_unconnected", metrics, (at_most("cpu_ratio", 1.05),))
