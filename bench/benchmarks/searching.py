"""The latency of searches and the memory of exports, with ten million attempts."""

import multiprocessing
import resource
import time
from collections.abc import Iterator, Mapping
from statistics import median
from typing import Any

from django.contrib.auth.models import User
from django.db import connections
from django.test import Client

from bench import order_history
from bench.benchmarks import Run
from bench.benchmarks.throughput import TENANT
from bench.order_history import ATTEMPTS_PER_ORDER, DELIVERIES_PER_ORDER, INTERVAL, START
from bench.results import Result, at_most
from bench.urls import CUSTOMER

LISTS = {"portal": "/portal/deliveries/", "api": "/v1/deliveries", "admin": "/admin/webhooks_app/delivery/"}
# These orders are among the oldest.
SEARCHES = {
    "event_id": "evt_old24690",
    "subject": "order 123457",
    "number": "123457",
    "prefix": "order 12345",
    "owner": "c-123459",
    "with_type": "123457 order.sent",
    "label": "order",
    "common_prefix": "1",
    "missing_order": "order 99999999999",
    "missing_word": "refund",
}
ADMIN_SEARCHES = {"tenant_and_type": "Tenant order.sent", "tenant_and_number": "tenant 123457"}


def search_and_export(run: Run) -> Iterator[Result]:
    """Compare searches with the unfiltered page, and a large export with one of a tenth of its size."""
    attempts, started = run.size(10_000_000, 600_000), time.monotonic()
    with run.stage() as stage:
        order_history.fill(TENANT, stage.receiver.endpoint("fast"), attempts // ATTEMPTS_PER_ORDER)
        sizes = {"attempts": attempts, "fill_s": round(time.monotonic() - started)}
        for name, path in LISTS.items():
            metrics = _measure_searches(path, run.size(31, 7))
            yield Result(f"search_{name}", {**sizes, **metrics}, (at_most("slowest_ratio", 2),))
        for table in ("deliveries", "attempts"):
            metrics = _compare_exports(table, run.size(1_000_000, 50_000))
            yield Result(f"export_{table}", metrics, (at_most("memory_ratio", 1.2),))


def _log_in(*, is_staff: bool = False) -> Client:
    client, name = Client(headers={"host": "localhost"}), "staff" if is_staff else CUSTOMER
    client.force_login(User.objects.get_or_create(username=name, is_staff=is_staff, is_superuser=is_staff)[0])
    return client


def _measure_searches(path: str, repetitions: int) -> Mapping[str, float]:
    """Return the median latencies. The searches alternate, so that other load affects them equally."""
    is_admin = path == LISTS["admin"]
    client, searches = _log_in(is_staff=is_admin), SEARCHES | (ADMIN_SEARCHES if is_admin else {})
    durations: dict[str, list[float]] = {name: [] for name in ("unfiltered", *searches)}
    for _ in range(repetitions):
        for name, samples in durations.items():
            started = time.perf_counter()
            response = client.get(path, {"q": searches[name]} if name in searches else {})
            samples.append(time.perf_counter() - started)
            has_rows = b"dlv_" in response.content or b'id="result_list"' in response.content
            # Depending on the size, the matches of the common prefix start on the second page.
            is_wrong = name != "common_prefix" and has_rows == name.startswith("missing")
            if response.status_code != 200 or is_wrong:
                raise RuntimeError(f"{path} returned a wrong result for the search {name}.")
    metrics = {f"{name}_ms": round(median(samples) * 1000, 1) for name, samples in durations.items()}
    slowest = max(metrics[f"{name}_ms"] for name in searches)
    return {**metrics, "slowest_ratio": round(slowest / metrics["unfiltered_ms"], 2)}


def _compare_exports(table: str, rows: int) -> dict[str, Any]:
    connections.close_all()
    # Each export runs in a new process, whose peak includes the database driver's memory.
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        small, large = (pool.apply(_export, (table, count)) for count in (rows // 10, rows))
    ratio = round(large["peak_mb"] / small["peak_mb"], 2)
    return {"rows": rows, **large, "tenth_peak_mb": small["peak_mb"], "memory_ratio": ratio}


def _export(table: str, rows: int) -> dict[str, float]:
    # Every second order belongs to the tenant.
    orders = 2 * rows // (ATTEMPTS_PER_ORDER if table == "attempts" else DELIVERIES_PER_ORDER)
    client, until, started = _log_in(), START + (orders + 1) * INTERVAL, time.monotonic()
    response: Any = client.get(f"/v1/{table}/export", {"until": until.isoformat()})
    first_byte = time.monotonic()
    lines = sum(chunk.count(b"\n") for chunk in response)
    if lines != rows + 1:
        raise RuntimeError(f"The export has the status {response.status_code} and {lines} lines.")
    return {
        "first_byte_s": round(first_byte - started, 1),
        "total_s": round(time.monotonic() - started, 1),
        "peak_mb": round(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024, 1),
    }
