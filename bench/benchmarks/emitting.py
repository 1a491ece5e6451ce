"""The cost of `emit()` for its caller, compared with inserting an application row."""

import time
from collections.abc import Callable, Iterator
from statistics import median
from typing import Any
from uuid import uuid4

from django.db import transaction
from django.utils import timezone

from bench import sample
from bench.benchmarks import Run
from bench.models import Order
from bench.results import Result, at_most
from bench.stage import STANDALONE_QUEUE, use_queue
from webhooks_app.events import emit, emit_many

WARM_UP = 50
OWNERS = 1_000
# Longer than the time in which a process merges its notifications.
SPACING_SECONDS = 0.025


def emit_overhead(run: Run) -> Iterator[Result]:
    """Alternate between an INSERT, an INSERT with `emit()`, and `emit()` only, each in a transaction."""
    with run.stage():
        metrics = _alternate(run.size(1_500, 400)) | _measure_emit_many(run.size(80, 25))
    targets = (
        at_most("insert_and_emit_ratio", 2.0),
        at_most("emit_ratio", 2.0),
        at_most("emit_many_cpu_us", 60),
    )
    yield Result("emit", metrics, targets)


def notification_overhead(run: Run) -> Iterator[Result]:
    """Compare an INSERT and `emit()` with and without a notification, singly and in a tight loop."""
    metrics = {}
    with run.stage():
        for name, size, spacing in (("single", 1, SPACING_SECONDS), ("loop", 20, 0.0)):
            times: dict[str, list[float]] = {"poll": [], STANDALONE_QUEUE: []}
            for number in range(run.size(300, 60)):
                for queue, values in times.items():
                    with use_queue(queue):
                        _timed(_insert_and_emit, number)
                        time.sleep(spacing)
                        values.append(sum(_timed(_insert_and_emit, number)[0] for _ in range(size)) / size)
            metrics[f"{name}_poll_us"] = round(median(times["poll"]) * 1e6, 1)
            metrics[f"{name}_ratio"] = round(median(times[STANDALONE_QUEUE]) / median(times["poll"]), 2)
    yield Result("emit_notify", metrics, (at_most("single_ratio", 1.15), at_most("loop_ratio", 1.15)))


def context_overhead(run: Run) -> Iterator[Result]:
    """Compare an INSERT and `emit()` with and without a context whose actor is a function."""
    from webhooks_app import event_context  # Earlier releases lack it.

    def emit_in_context(number: int) -> None:
        with event_context(actor=lambda: "user:7", request_id=uuid4()):
            _insert_and_emit(number)

    times: dict[Callable[[int], None], list[float]] = {_insert_and_emit: [], emit_in_context: []}
    with run.stage():
        for number in range(run.size(1_500, 400)):
            for work, values in times.items():
                values.append(_timed(work, number)[0])
    ratio = median(times[emit_in_context]) / median(times[_insert_and_emit])
    yield Result("emit_context", {"context_ratio": round(ratio, 2)}, (at_most("context_ratio", 1.15),))


def _alternate(rounds: int) -> dict[str, Any]:
    kinds: dict[str, Callable[[int], None]] = {
        "insert": _insert,
        "insert_and_emit": _insert_and_emit,
        "insert_and_emit_owned": _insert_and_emit_owned,
        "emit": _emit,
    }
    wall: dict[str, list[float]] = {kind: [] for kind in kinds}
    cpu: dict[str, list[float]] = {kind: [] for kind in kinds}
    for number in range(rounds + WARM_UP):
        for kind, work in kinds.items():
            elapsed, used = _timed(work, number)
            if number >= WARM_UP:
                wall[kind].append(elapsed)
                cpu[kind].append(used)
    times = {f"{kind}_us": round(median(values) * 1e6) for kind, values in wall.items()}
    cpu_times = {f"{kind}_cpu_us": round(sum(values) / rounds * 1e6) for kind, values in cpu.items()}
    ratios = {f"{kind}_ratio": round(median(wall[kind]) / median(wall["insert"]), 2) for kind in kinds}
    return {"rounds": rounds, **times, **cpu_times, **ratios}


def _timed(work: Callable[[int], None], number: int) -> tuple[float, float]:
    cpu, wall = time.process_time(), time.perf_counter()
    with transaction.atomic():
        work(number)
    return time.perf_counter() - wall, time.process_time() - cpu


def _insert(number: int) -> None:
    Order(name="order", number=number, note="n" * 400, placed_at=timezone.now()).save(force_insert=True)


def _emit(number: int) -> None:
    emit(sample.TYPE, sample.data(), tenant="tenant")


def _insert_and_emit(number: int) -> None:
    _insert(number)
    _emit(number)


def _insert_and_emit_owned(number: int) -> None:
    _insert(number)
    emit(sample.TYPE, sample.data(), tenant="tenant", owner=("order", str(number % OWNERS)))


def _measure_emit_many(rounds: int, size: int = 100) -> dict[str, Any]:
    items = [{"type": sample.TYPE, "data": sample.data(), "tenant": "tenant"} for _ in range(size)]
    for number in range(rounds + 3):
        if number == 3:
            started, wall = time.process_time(), time.perf_counter()
        with transaction.atomic():
            emit_many(items)
    events = rounds * size
    return {
        "emit_many_cpu_us": round((time.process_time() - started) / events * 1e6, 1),
        "emit_many_us": round((time.perf_counter() - wall) / events * 1e6, 1),
    }
