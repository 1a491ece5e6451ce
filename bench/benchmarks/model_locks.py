"""How long a very large commit of connected rows delays the saves of another tenant."""

import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from typing import Any

from django.db import connections, transaction

import webhooks_app
from bench.benchmarks import Run
from bench.benchmarks.model_writes import configure
from bench.models import Item, Purchase
from bench.results import Result, at_most
from bench.usage import resident_mb
from webhooks_app.connect.bindings import registry

_PAUSE_SECONDS = 0.02
_QUIET_SECONDS = 2


def large_commit(run: Run) -> Iterator[Result]:
    """Update one tenant's lines and their orders, while another process saves another tenant's order."""
    count = run.size(100_000, 500)
    with run.stage(), configure():
        orders = Purchase.objects.bulk_create(Purchase(account="large") for _ in range(count // 10))
        Item.objects.bulk_create((Item(order=order, sku="large") for order in orders * 10), batch_size=5_000)
        other = Purchase.objects.create(account="other")
        other.lines.create(sku="other")
        webhooks_app.connect_model(
            Item,
            events={"updated": "item.updated"},
            serializer=_serialize,
            related=["order__email"],
            tenant="sku",
        )
        quiet = _time_saves(other, lambda: time.sleep(_QUIET_SECONDS))
        memory = [resident_mb(os.getpid())]
        started = time.monotonic()
        busy = _time_saves(other, lambda: _update_all(memory))
        seconds = time.monotonic() - started
        del registry[Item]
    metrics = {
        "rows": count,
        "commit_seconds": round(seconds, 1),
        "further_memory_mb": round(memory[1] - memory[0]),
        "quiet_slowest_ms": round(max(quiet) * 1e3),
        "slowest_ms": round(max(busy) * 1e3),
        "saves": len(busy),
    }
    yield Result("model_locks", metrics, (at_most("slowest_ms", 500),))


def _serialize(item: Item) -> dict[str, Any]:
    return {"id": item.pk, "quantity": item.quantity}


@transaction.atomic
def _update_all(memory: list[float]) -> None:
    transaction.on_commit(lambda: memory.append(resident_mb(os.getpid())))
    Purchase.objects.filter(account="large").update(email="new@example.com")
    Item.objects.filter(order__account="large").update(quantity=2)


def _time_saves(order: Purchase, work: Callable[[], None]) -> list[float]:
    """Return the seconds of each save that another process makes while `work` runs."""
    connections.close_all()
    own_end, other_end = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_save_repeatedly, args=(order, other_end))
    process.start()
    own_end.recv()
    try:
        work()
    finally:
        own_end.send(None)
    durations: list[float] = own_end.recv()
    process.join()
    return durations


def _save_repeatedly(order: Purchase, pipe: Connection[Any, Any]) -> None:
    order.save()  # This opens the connection.
    pipe.send(None)
    durations: list[float] = []
    while not (durations and pipe.poll(_PAUSE_SECONDS)):
        order.email = f"{time.time_ns()}@example.com"
        started = time.monotonic()
        order.save()
        durations.append(time.monotonic() - started)
    pipe.send(durations)
