"""Throughput with payload filters, compared with unfiltered endpoints."""

from collections.abc import Iterator
from statistics import median
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_least

PLAIN, FILTERED = "plain", "filtered"
ENDPOINTS = 10


def filter_overhead(run: Run) -> Iterator[Result]:
    """Alternate between ten unfiltered endpoints and ten with different filters that match every event."""
    rates: dict[str, list[float]] = {PLAIN: [], FILTERED: []}
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        for number in range(ENDPOINTS):
            filling.add_endpoints([(PLAIN, f"{url}{number}")])
            filling.add_endpoints([(FILTERED, f"{url}{number}")], filter=_build_filter(number))
        stage.start_worker()

        def measure(tenant: str, events: int) -> float:
            filling.commit_events([tenant] * events)
            return float(stage.measure(events * ENDPOINTS)["deliveries_per_s"])

        for tenant in rates:
            measure(tenant, 50)  # This warms up the connections and caches.
        for number in range(run.size(6, 2)):
            for tenant in list(rates)[:: 1 if number % 2 else -1]:
                rates[tenant].append(measure(tenant, run.size(500, 100)))
    ratio = median(filtered / plain for filtered, plain in zip(rates[FILTERED], rates[PLAIN], strict=True))
    metrics = {f"{tenant}_per_s": round(median(values)) for tenant, values in rates.items()}
    yield Result(
        "filters",
        {**metrics, "speed_ratio": round(ratio, 2), "runs_per_s": rates},
        (at_least("speed_ratio", 0.85),),
    )


def _build_filter(number: int) -> dict[str, Any]:
    return {
        "data.order.total": {"$gte": number},
        "data.order.lines.sku": {"$startsWith": "article-"},
        "$or": [{"data.coupon": {"$exists": True}}, {"data.order.id": {"$in": [number, 12345]}}],
    }
