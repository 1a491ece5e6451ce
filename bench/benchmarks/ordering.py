"""The cost of ordered delivery: strict ordering, ordering by owner, and no ordering."""

from collections.abc import Iterator
from statistics import median
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_least
from bench.stage import Stage

KINDS = ("none", "fifo", "subject")
OWNERS = 100


def ordering_overhead(run: Run) -> Iterator[Result]:
    """Send the same events from 100 owners with each ordering mode, alternating in one worker."""
    events, rounds = run.size(5_000, 1_000), run.size(3, 2)
    results: dict[str, list[dict[str, Any]]] = {kind: [] for kind in KINDS}
    with run.stage() as stage:
        for kind in KINDS:
            filling.add_endpoints([(kind, stage.receiver.endpoint(kind))], ordering=kind)
        stage.start_worker()
        for kind in KINDS:
            _measure(stage, kind, 500)
        for _ in range(rounds):
            for kind in KINDS:
                results[kind].append(_measure(stage, kind, events))
    metrics: dict[str, Any] = {"events": events, "owners": OWNERS, "ticks_needed": stage.ticks}
    for key in ("deliveries_per_s", "cpu_us_per_delivery", "pg_cpu_us_per_delivery"):
        metrics |= {f"{kind}_{key}": round(median(result[key] for result in results[kind])) for kind in KINDS}
    for kind in ("fifo", "subject"):
        metrics[f"{kind}_ratio"] = round(
            metrics[f"{kind}_deliveries_per_s"] / metrics["none_deliveries_per_s"], 2
        )
    metrics["runs_per_s"] = {kind: [result["deliveries_per_s"] for result in results[kind]] for kind in KINDS}
    yield Result(
        "ordering", metrics, (at_least("fifo_deliveries_per_s", 1000), at_least("subject_ratio", 0.8))
    )


def _measure(stage: Stage, kind: str, events: int) -> dict[str, Any]:
    filling.commit_events([kind] * events, owners=OWNERS)
    return stage.measure(events)
