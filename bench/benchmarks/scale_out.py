"""How throughput grows with the number of Celery workers, and the limit that the fan-out lock sets."""

import os
import time
from collections.abc import Iterator, Sequence
from itertools import cycle, islice
from typing import Any

from django.db.models import Max

from bench import filling, usage, workload
from bench.benchmarks import Run
from bench.benchmarks.remote_database import DELAY_MS
from bench.results import Result, at_least
from bench.stage import Stage
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import pause
from webhooks_app.models import Endpoint, Event

REQUEST_SLOTS = 32
RESPONSE_MS = 250
TENANTS = [f"tenant-{number}" for number in range(50)]


def add_workers(run: Run) -> Iterator[Result]:
    """Deliver a backlog with 1, 2 and 4 single-process workers behind the relay.

    The request slots and the response time limit each worker to 128 deliveries per second, so that four
    workers do not use all of the machine's CPU time.
    """
    os.environ["BENCH_OPEN"] = str(REQUEST_SLOTS)
    metrics: dict[str, Any] = {"request_slots": REQUEST_SLOTS, "response_ms": RESPONSE_MS}
    rates = {}
    for workers in (1, 2, 4):
        with run.stage() as stage:
            url = stage.receiver.endpoint("slow", wait_ms=RESPONSE_MS)
            filling.add_endpoints([(tenant, url) for tenant in TENANTS])
            _start_workers(stage, workers)
            stage.relay.set_delay(DELAY_MS)
            # New endpoints can use only half of the request slots until they have responded a few times.
            _deliver(stage, 5)
            rates[workers], busy_cores = _deliver(stage, workers * run.size(30, 10))
            metrics |= {
                f"workers_{workers}_per_s": rates[workers],
                f"workers_{workers}_speedup": round(rates[workers] / rates[1], 2),
                f"workers_{workers}_peak_requests": stage.receiver.stats("slow")["peak"],
                f"workers_{workers}_busy_cores": busy_cores,
            }
    yield Result("scale_out", metrics, (at_least("workers_4_speedup", 3.2),))


def _start_workers(stage: Stage, workers: int) -> None:
    stage.start_relay()
    for _ in range(workers):
        stage.start_worker(processes=1)


def _deliver(stage: Stage, events_per_tenant: int) -> tuple[int, float]:
    """Deliver a backlog, and return the deliveries per second and the machine's mean number of busy cores."""
    filling.commit_events(TENANTS * events_per_tenant)
    cpu_before, started = usage.machine_seconds(), time.monotonic()
    metrics = stage.measure(len(TENANTS) * events_per_tenant)
    busy_cores = (usage.machine_seconds() - cpu_before) / (time.monotonic() - started)
    return metrics["deliveries_per_s"], round(busy_cores, 2)


def fan_out_ceiling(run: Run) -> Iterator[Result]:
    """Measure the fan-out rate with 1 and 4 workers. The endpoints are paused, so nothing is sent."""
    events = run.size(20_000, 2_000)
    # The number of tenants, the endpoints of each, and the events of all.
    workloads = {
        "endpoints_1": (1, 1, events),
        "endpoints_10": (1, 10, events // 4),
        f"tenants_{workload.TENANTS}": (workload.TENANTS, 1, events),
    }
    for workers in (1, 4):
        metrics: dict[str, Any] = {}
        with run.stage() as stage:
            _start_workers(stage, workers)
            for name, (tenant_count, endpoint_count, event_count) in workloads.items():
                tenants = [f"{name}-{number}" for number in range(tenant_count)]
                _add_paused_endpoints(stage, tenants * endpoint_count)
                backlog = list(islice(cycle(tenants), event_count))
                for place, delay_ms in (("local", 0), ("remote", DELAY_MS)):
                    stage.relay.set_delay(delay_ms)
                    metrics[f"{place}_{name}_events_per_s"] = _fan_out(stage, backlog)
        yield Result(f"fan_out_workers_{workers}", {**metrics, "ticks_needed": stage.ticks})


def _add_paused_endpoints(stage: Stage, tenants: Sequence[str]) -> None:
    url = stage.receiver.endpoint("paused")
    for pk in filling.add_endpoints([(tenant, url) for tenant in tenants]):
        pause(operator("command", "bench"), Endpoint.objects.get(pk=pk))


def _fan_out(stage: Stage, tenants: Sequence[str]) -> int:
    """Commit an event for each listed tenant, and return how many are fanned out per second."""
    expected = Event.objects.count() + len(tenants)
    filling.commit_events(tenants)
    started = time.monotonic()
    stage.wake()
    # Counting rows would slow the database, so wait for the primary keys first.
    stage.wait(lambda: _last_event_pk() >= expected, progress=_last_event_pk)
    stage.wait(lambda: Event.objects.count() >= expected)
    return round(len(tenants) / (time.monotonic() - started))


def _last_event_pk() -> int:
    return int(Event.objects.aggregate(last=Max("pk", default=0))["last"])
