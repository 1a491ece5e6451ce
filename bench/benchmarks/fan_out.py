"""The CPU time of fan-out when each event matches many endpoints."""

import time
from collections.abc import Iterator
from statistics import median

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_most
from webhooks_app.models import Delivery
from webhooks_app.pipeline.fan_out.batch import fan_out_batch

DELIVERIES = 15_000


def compare_endpoint_counts(run: Run) -> Iterator[Result]:
    """Compare the CPU time per delivery with 3,000 platform endpoints and with 300."""
    pairs = [(_measure(run, 300), _measure(run, 3_000)) for _ in range(run.size(3, 1))]
    metrics = {
        "cpu_us_per_delivery_300": round(median(few for few, _ in pairs), 1),
        "cpu_us_per_delivery_3000": round(median(many for _, many in pairs), 1),
        "cpu_ratio": round(median(many / few for few, many in pairs), 2),
    }
    yield Result("wide_fan_out", metrics, (at_most("cpu_ratio", 1.3),))


def _measure(run: Run, endpoints: int) -> float:
    """Return this process's CPU microseconds for each delivery that it creates."""
    with run.stage() as stage:
        filling.add_endpoints([(None, stage.receiver.endpoint("unused"))] * endpoints)
        filling.analyze()
        _fan_out(1)  # A worker has compiled the subscriptions for earlier events.
        seconds = _fan_out(DELIVERIES // endpoints)
        return seconds / (Delivery.objects.count() - endpoints) * 1e6


def _fan_out(events: int) -> float:
    filling.commit_events(["tenant"] * events)
    started = time.process_time()
    while fan_out_batch("default", "default").has_more:
        pass
    return time.process_time() - started
