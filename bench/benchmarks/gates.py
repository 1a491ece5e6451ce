"""The overhead of a rate limit, circuit breaker and concurrency limit that never trigger."""

from collections.abc import Iterator
from statistics import median
from typing import Any

from bench import filling
from bench.benchmarks import Run
from bench.results import Result, at_most
from bench.stage import Stage

PLAIN, GATED = "plain", "gated"
UNREACHABLE_RATE_LIMIT = {"per_second": 100_000, "burst": 100_000}
# The values of the `strict` preset.
BREAKER = {
    "failures": 10,
    "open_seconds": 30,
    "probe_seconds": 30,
    "probes": 3,
    "probes_to_half_open": 0,
    "successes_to_close": 1,
}
KEYS = ("deliveries_per_s", "cpu_us_per_delivery", "pg_cpu_us_per_delivery")


def admission_overhead(run: Run) -> Iterator[Result]:
    """Alternate between runs with and without limits in one worker, for one and for ten endpoints."""
    metrics: dict[str, Any] = {}
    for endpoints in (1, 10):
        scenarios = _run_scenarios(run, endpoints)
        for name, rounds in scenarios.items():
            metrics |= {
                f"{name}_{endpoints}_{key}": round(median(result[key] for result in rounds)) for key in KEYS
            }
        pairs = list(zip(scenarios[GATED], scenarios[PLAIN], strict=True))
        # Compare adjacent rounds to cancel out changes in background load.
        ratio = median(gated["deliveries_per_s"] / plain["deliveries_per_s"] for gated, plain in pairs)
        cpu_ratio = median(_cpu(gated) / _cpu(plain) for gated, plain in pairs)
        metrics[f"cost_{endpoints}"] = round(1 - ratio, 3)
        metrics[f"cpu_cost_{endpoints}"] = round(cpu_ratio - 1, 3)
        metrics[f"runs_{endpoints}_per_s"] = {
            name: [result["deliveries_per_s"] for result in rounds] for name, rounds in scenarios.items()
        }
    yield Result("gates", metrics, (at_most("cost_1", 0.1), at_most("cost_10", 0.1)))


def _cpu(metrics: dict[str, Any]) -> float:
    return float(metrics["cpu_us_per_delivery"] + metrics["pg_cpu_us_per_delivery"])


def _run_scenarios(run: Run, endpoints: int) -> dict[str, list[dict[str, Any]]]:
    deliveries, rounds = run.size(5_000, 1_000), run.size(7, 2)
    scenarios: dict[str, list[dict[str, Any]]] = {PLAIN: [], GATED: []}
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        filling.add_endpoints([(PLAIN, f"{url}{number}") for number in range(endpoints)])
        filling.add_endpoints(
            [(GATED, f"{url}{number}") for number in range(endpoints)],
            rate_limit=UNREACHABLE_RATE_LIMIT,
            policy_overrides={"breaker": BREAKER},
            max_in_flight=99,
        )
        stage.start_worker()
        for name in scenarios:
            _measure(stage, name, 500, endpoints)
        for number in range(rounds):
            # Alternate the order, because running second affects the result slightly.
            for name in list(scenarios)[:: 1 if number % 2 else -1]:
                scenarios[name].append(_measure(stage, name, deliveries, endpoints))
    return scenarios


def _measure(stage: Stage, name: str, deliveries: int, endpoints: int) -> dict[str, Any]:
    filling.commit_events([name] * (deliveries // endpoints))
    return stage.measure(deliveries // endpoints * endpoints)
