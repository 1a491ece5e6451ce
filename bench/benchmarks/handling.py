"""The cost of an inbound handler, compared with a Celery task that does the same and keeps its connection."""

import os
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median
from typing import Any
from unittest import mock

from django.db import connection

from bench.benchmarks import Run
from bench.celeryapp import insert_order, register_handler, register_isolated_handlers
from bench.models import Order
from bench.results import Result, at_most
from bench.stage import Stage
from bench.usage import cpu_seconds
from webhooks_app.inbound.providers import InboundRequest, Provider, ProviderEvent
from webhooks_app.inbound.store import store_request
from webhooks_app.models import InboundEvent

WARM_UP = 100
ROUNDS = 3
PROBES = 20
BODY = b'{"data": "%s"}' % (b"d" * 1_000)


def compare_with_task(run: Run) -> Iterator[Result]:
    """Let one worker drain alternate backlogs of events and tasks, each of which inserts a row."""
    count = run.size(1_000, 300)
    register_handler()
    with run.stage() as stage, mock.patch.dict(os.environ, BENCH_INBOUND="1"):
        stage.start_worker(processes=1)
        seconds = dict.fromkeys((_send_events, _send_tasks), 0.0)
        for send in seconds:
            _measure(stage, send, WARM_UP)
        for _ in range(ROUNDS):
            for send in seconds:
                seconds[send] += _measure(stage, send, count)
    handler_seconds, task_seconds = seconds.values()
    metrics: dict[str, Any] = {
        "events": ROUNDS * count,
        "events_per_cpu_s": round(ROUNDS * count / handler_seconds),
        "tasks_per_cpu_s": round(ROUNDS * count / task_seconds),
        "handler_ratio": round(handler_seconds / task_seconds, 2),
    }
    yield Result("handling", metrics, (at_most("handler_ratio", 2.5),))


def isolation(run: Run) -> Iterator[Result]:
    """Compare a handler with and without a lock, and time another provider's events beside a flood."""
    count = run.size(1_000, 300)
    register_handler()
    register_isolated_handlers()
    with run.stage() as stage, mock.patch.dict(os.environ, BENCH_INBOUND="isolated"):
        stage.start_worker(processes=1)
        _measure(stage, _send_events, WARM_UP)
        plain_seconds = _measure(stage, _send_events, count)
        locked_seconds = _measure(stage, partial(_send_events, event_type="invoice.locked"), count)
        _send_events(Order.objects.count(), 5 * count, event_type="invoice.slow")
        for _ in range(PROBES):
            _measure(stage, partial(_send_events, provider="github"), 1)
        probes = InboundEvent.objects.filter(provider="github").values_list("received_at", "started_at")
        delays = [(started - received).total_seconds() * 1_000 for received, started in probes if started]
    metrics = {
        "lock_ratio": round(locked_seconds / plain_seconds, 2),
        "beside_flood_p50_ms": round(median(delays)),
        "beside_flood_max_ms": round(max(delays)),
    }
    yield Result("handler_isolation", metrics, (at_most("beside_flood_max_ms", 1_000),))


def _measure(stage: Stage, send: Callable[[int, int], None], count: int) -> float:
    """Return the CPU seconds of the worker and of PostgreSQL, apart from this process's session."""
    first = Order.objects.count()
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        (own_session,) = cursor.fetchone()
    own_seconds = cpu_seconds(own_session)
    meter = stage.meter()
    send(first, count)
    stage.wait(lambda: Order.objects.count() >= first + count, progress=Order.objects.count)
    used = meter.used()
    return used["product"] + used["postgres"] - (cpu_seconds(own_session) - own_seconds)


def _send_events(
    first: int, count: int, *, provider: str = "stripe", event_type: str = "invoice.paid"
) -> None:
    request = InboundRequest(b"", {"content-type": "application/json"}, url="/", now=0.0)
    events = [ProviderEvent(f"evt_{number}", event_type, BODY) for number in range(first, first + count)]
    store_request(provider, None, Provider(verify=lambda *_: True, events=lambda _: events), request)


def _send_tasks(first: int, count: int) -> None:
    for _ in range(count):
        insert_order.apply_async([BODY.decode()], queue="webhooks")
