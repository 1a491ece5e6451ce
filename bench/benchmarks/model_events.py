"""The CPU time that `connect_model()` adds to saves."""

import time
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from statistics import median
from typing import Any

from django.db import transaction
from django.utils import timezone

import webhooks_app
from bench.benchmarks import Run
from bench.models import Cart, Invoice, Order
from bench.results import Result, at_most

WARM_UP = 50


def connected_saves(run: Run) -> Iterator[Result]:
    """Compare a connected save with an unconnected one, and 1,000 child rows with 100.

    To compare `save_ratio` with a release, use `--against`.
    """
    with run.stage():
        _connect()
        metrics = _alternate_saves(run.size(1_500, 400))
        metrics |= _compare_child_counts(run.size(3, 1))
    yield Result("model_events", metrics, (at_most("lines_1000_to_100_ratio", 12),))


def _connect() -> None:
    webhooks_app.connect_model(
        Invoice,
        events={"created": "invoice.created", "updated": "invoice.updated"},
        serializer=lambda row: {"id": row.pk, "name": row.name, "total": row.total, "at": row.placed_at},
        tenant="name",
    )
    webhooks_app.connect_model(
        Cart,
        events={"created": "cart.created", "updated": "cart.updated"},
        serializer=lambda cart: {
            "lines": [{"id": line.pk, "number": line.number} for line in cart.lines.all()]
        },
        related=["lines"],
    )


def _measure(work: Callable[[], object]) -> float:
    started = time.process_time()
    with transaction.atomic():
        work()
    return time.process_time() - started


def _alternate_saves(rounds: int) -> dict[str, Any]:
    values = {"name": "tenant", "placed_at": timezone.now()}
    unconnected = []
    connected = []
    for _ in range(WARM_UP + rounds):
        unconnected.append(_measure(Order(**values).save))
        connected.append(_measure(Invoice(total=Decimal("19.90"), **values).save))
    return {
        "unconnected_save_cpu_us": round(median(unconnected[WARM_UP:]) * 1e6),
        "save_cpu_us": round(median(connected[WARM_UP:]) * 1e6),
        "save_ratio": round(median(connected[WARM_UP:]) / median(unconnected[WARM_UP:]), 2),
    }


def _compare_child_counts(rounds: int) -> dict[str, Any]:
    def fill_cart(count: int) -> None:
        cart = Cart.objects.create()
        for number in range(count):
            cart.lines.create(number=number)

    _measure(partial(fill_cart, WARM_UP))
    pairs = [[_measure(partial(fill_cart, count)) for count in (100, 1_000)] for _ in range(rounds)]
    return {
        "lines_1000_cpu_ms": round(median(large for _, large in pairs) * 1e3),
        "lines_1000_to_100_ratio": round(median(large / small for small, large in pairs), 1),
    }
