"""The CPU time of fan-out when each event matches many endpoints."""

import gc
import time
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.usage import cpu_seconds
from webhooks_app.models import Delivery
from webhooks_app.pipeline.fan_out.batch import fan_out_batch

FEW_ENDPOINTS, MANY_ENDPOINTS = 300, 3_000
EVENTS = 5


class Cost(NamedTuple):
    """The CPU microseconds for each delivery, in this process alone and together with PostgreSQL."""

    own: float
    total: float


def compare_endpoint_counts(run: Run) -> Iterator[Result]:
    """Compare the CPU time per delivery with 3,000 platform endpoints and with 300.

    The main comparison has the same number of deliveries on both sides. With fewer endpoints, more events
    then share the cost of reading them. `same_events_cpu_ratio` varies only the number of endpoints.
    """
    more_events = EVENTS * MANY_ENDPOINTS // FEW_ENDPOINTS
    pairs, same_events_ratios = [], []
    for _ in range(run.size(3, 1)):
        few, many = _measure(run, FEW_ENDPOINTS, more_events), _measure(run, MANY_ENDPOINTS, EVENTS)
        pairs.append((few, many))
        same_events_ratios.append(many.own / _measure(run, FEW_ENDPOINTS, EVENTS).own)
    metrics = {
        "cpu_us_per_delivery_300": round(median(few.own for few, _ in pairs), 1),
        "cpu_us_per_delivery_3000": round(median(many.own for _, many in pairs), 1),
        "cpu_ratio": round(median(many.own / few.own for few, many in pairs), 2),
        "same_events_cpu_ratio": round(median(same_events_ratios), 2),
        "total_cpu_us_per_delivery_3000": round(median(many.total for _, many in pairs), 1),
        "total_cpu_ratio": round(median(many.total / few.total for few, many in pairs), 2),
    }
    yield Result("wide_fan_out", metrics, (at_most("cpu_ratio", 1.3),))


def _measure(run: Run, endpoints: int, events: int) -> Cost:
    with run.stage() as stage:
        filling.add_endpoints([(None, stage.receiver.endpoint("unused"))] * endpoints)
        filling.analyze()
        filling.commit_events(["tenant"])
        _fan_out()  # A worker has compiled the subscriptions for earlier events.
        filling.commit_events(["tenant"] * events)
        postgres_before = cpu_seconds(stage.servers.postgres.pid)
        own = _fan_out()
        total = own + cpu_seconds(stage.servers.postgres.pid) - postgres_before
        deliveries = Delivery.objects.count() - endpoints
        return Cost(own / deliveries * 1e6, total / deliveries * 1e6)


def _fan_out() -> float:
    gc.freeze()  # Workers do this too. A full collection would take longer than the fan-out.
    try:
        started = time.process_time()
        while fan_out_batch("default", "default").has_more:
            pass
        return time.process_time() - started
    finally:
        gc.unfreeze()
