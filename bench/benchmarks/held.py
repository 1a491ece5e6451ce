"""The cost of a million deliveries that are held by pauses, open circuit breakers or ordering."""

import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from statistics import median
from typing import Any

from django.db import connection
from django.utils import timezone

from bench import filling
from bench.benchmarks import Run
from bench.compat import get_renamed, load_internal
from bench.results import Result, at_most
from webhooks_app.db.transactions import db_now
from webhooks_app.models import EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries

Capacity = load_internal(
    "pipeline.scheduling.admission:Capacity", "pipeline.admission:Capacity", "pipeline.gates:Room"
)
release_lease = load_internal("pipeline.record.write:release_lease", "pipeline.record.write:give_back")
poll_database = load_internal("worker.polling:poll_database", "worker.watch:look")
run_sweep = load_internal("worker.sweep:run_sweep", "worker.tick:tick")

ENDPOINTS, LIVE, IDLE = 300, 20, 1_000
ROUNDS = 30

# With ordering, the first ten rows head ten ordering groups and await a retry. The others are descheduled.
_HELD = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, lane, due_at, attempts,
step, deferrals, lapses, position, occurred_at, last_error, created_at, started_at)
SELECT endpoint, n, 'pending', CASE WHEN %(ordered)s THEN 3 ELSE n %% 3 END,
CASE WHEN %(ordered)s THEN 'lane ' || n %% 10 END,
CASE WHEN NOT %(ordered)s THEN now() - n * interval '1 ms' WHEN n < 10 THEN now() + interval '1 h' END,
0, 0, 0, 0, n, now(), '', now(), now()
FROM unnest(%(endpoints)s::bigint[]) endpoint, generate_series(0, %(per_endpoint)s - 1) n"""


def held_deliveries(run: Run) -> Iterator[Result]:
    """Time polls, sweeps and leases with an equal number of held deliveries of each kind."""
    per_endpoint = run.size(1_000_000, 60_000) // (3 * ENDPOINTS)
    with run.stage() as stage:
        url = stage.receiver.endpoint("fast")
        held = {
            name: _add_held_endpoints(name, url, per_endpoint) for name in ("paused", "broken", "blocked")
        }
        filling.add_endpoints([("idle", url)] * IDLE)
        live = filling.add_endpoints([("live", url)] * LIVE)
        _fill(live, 100, ordered=False)
        EndpointState.objects.update(window=100)
        with connection.cursor() as cursor:
            cursor.execute("VACUUM ANALYZE")
        metrics: dict[str, Any] = {"held": 3 * ENDPOINTS * per_endpoint}
        metrics |= _time_rounds("poll", _poll) | _time_rounds("tick", _tick)
        for name, ids in held.items():
            metrics |= _time_rounds(f"lease_{name}", partial(_lease, ids[:20]))
        mixed = [*held["paused"][:10], *held["broken"][:10], *held["blocked"][:10], *live]
        metrics |= _time_rounds("lease_live", partial(_lease, mixed))
    targets = [
        at_most(f"{name}_ms", 50) for name in ("poll", "tick", "lease_live", *(f"lease_{n}" for n in held))
    ]
    yield Result("held", metrics, tuple(targets))


def _add_held_endpoints(name: str, url: str, per_endpoint: int) -> list[int]:
    ids = filling.add_endpoints([(name, url)] * ENDPOINTS, policy="strict")
    _fill(ids, per_endpoint, ordered=name == "blocked")
    now = timezone.now()
    states: dict[str, dict[str, Any]] = {
        "paused": {"paused_at": now},
        "broken": {"breaker": "open", "breaker_at": now, "probe_at": now + timedelta(hours=1)},
    }
    if name in states:
        EndpointState.objects.filter(pk__in=ids).update(**states[name])
    return ids


def _fill(ids: list[int], per_endpoint: int, *, ordered: bool) -> None:
    with connection.cursor() as cursor:
        cursor.execute(_HELD, {"endpoints": ids, "per_endpoint": per_endpoint, "ordered": ordered})


def _time_rounds(name: str, work: Callable[[], float]) -> dict[str, float]:
    """Return the median and maximum time of several rounds in milliseconds, excluding the first round."""
    times = [work() for _ in range(ROUNDS + 1)][1:]
    return {f"{name}_ms": round(median(times) * 1000, 2), f"{name}_max_ms": round(max(times) * 1000, 2)}


def _poll() -> float:
    started = time.perf_counter()
    poll_database("default")
    return time.perf_counter() - started


def _tick() -> float:
    started = time.perf_counter()
    run_sweep("default")
    return time.perf_counter() - started


def _lease(ids: list[int]) -> float:
    now, started = db_now("default"), time.perf_counter()
    held = claim_deliveries("default", Capacity(1_000, 1_000), now, ids)
    elapsed = time.perf_counter() - started
    if get_renamed(held, "groups", "units"):
        release_lease("default", held)
    return elapsed
