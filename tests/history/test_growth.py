"""An operation costs as much as its own job, however long the history is.

Each workload runs on a small installation, on one with ten times the unrelated events and much higher keys,
and on one with ten times the tenants. With `-rP`, pytest prints all counts.
"""

import math
from importlib import import_module

import pytest
from django.db import connection

from tests.history.installation import Size, fill
from tests.history.measuring import Session, rolled_back
from tests.history.workloads import WORKLOADS
from tests.support.pages.portal_fixtures import _resolver

__all__ = ["_resolver"]

pytestmark = [pytest.mark.pg, pytest.mark.slow, pytest.mark.django_db]

BASE = Size(events=3_000, tenants=60, first_key=1)
LARGER = {
    "events": BASE._replace(events=BASE.events * 10, first_key=315_000_000),
    "tenants": BASE._replace(tenants=BASE.tenants * 10),
}
MAX_GROWTH = 1.5
# In a larger table, a binary search takes a few more steps, and a bounded scan can have another plan.
ALLOWANCES = {"rows": 1_000, "statements": 5, "requests": 1}
# Many operations scan the table of tenants or that of endpoints, which have no index for rare settings.
ROWS_PER_TENANT = 3
# The limits of bounded scans and counts are lowered until the smallest installation reaches them. The time
# limits are removed, so that the counts do not depend on the machine's speed.
LIMITS = {
    "actions.deliveries.missed.CHUNK_SIZE": 200,
    "actions.deliveries.missed.MAX_CHUNKS": 2,
    "actions.deliveries.newest.MAX_MERGED_OWNERS": 20,
    "actions.deliveries.missed_counts.MAX_EXAMINED_EVENTS": 200,
    "actions.deliveries.missed_counts.MAX_SCANNED_EVENTS": 200,
    "actions.deliveries.samples.MAX_SCANNED_EVENTS": 200,
    "actions.endpoints.preview.MAX_SCANNED_EVENTS": 200,
    "actions.jobs.retry_now.MAX_INLINE_DELIVERIES": 10,
    "actions.jobs.unsubscribe.BATCH_SIZE": 10,
    "admin.base.MAX_COUNTED_ROWS": 200,
    "admin.base.MAX_SCANNED_ROWS": 200,
    "admin.customer_page.MAX_SCANNED_CHANGES": 200,
    "admin.event_search.FIRST_SCAN_ROWS": 200,
    "db.key_ranges.INITIAL_RANGE_SIZE": 256,
    "db.key_ranges.SCAN_TIMEOUT_SECONDS": math.inf,
    "db.keyset.MAX_SCANNED_ROWS": 200,
    "db.keyset.MAX_SKIP_SECONDS": math.inf,
    "ops.doctor.versions.MAX_SEARCHED_EVENTS": 200,
    "ops.sample.MAX_SAMPLE_SIZE": 200,
    "ops.waits.MAX_SAMPLE_SIZE": 200,
    "ops.undelivered.downtime.MAX_SCANNED_EVENTS": 200,
    "portal.unsent.MAX_SCANNED_EVENTS": 200,
}


@pytest.fixture(autouse=True)
def _lower_limits(monkeypatch):
    for path, value in LIMITS.items():
        module, _, name = path.rpartition(".")
        monkeypatch.setattr(import_module(f"webhooks_app.{module}"), name, value)


def measure_workloads(size):
    with rolled_back():
        session = Session(fill(size))
        with connection.cursor() as cursor:
            # Rule out the full scans that suit small tables. The benchmark `long_history` has real plans.
            cursor.execute("SET enable_seqscan = off; SET enable_mergejoin = off; SET enable_hashjoin = off")
        return {workload.name: session.measure(workload) for workload in WORKLOADS}


def list_grown_counts(before, after, size):
    limits = {name: before[name] * MAX_GROWTH + extra for name, extra in ALLOWANCES.items()}
    limits["rows"] += ROWS_PER_TENANT * (size.tenants - BASE.tenants)
    return {name for name, limit in limits.items() if after[name] > limit}


def test_cost_does_not_follow_unrelated_history():
    base = measure_workloads(BASE)
    problems = []
    for dimension, size in LARGER.items():
        larger = measure_workloads(size)
        for workload in WORKLOADS:
            before = base[workload.name]
            after = larger[workload.name]
            counts = ", ".join(f"{before[name]} -> {after[name]} {name}" for name in ALLOWANCES)
            line = f"More {dimension}: {workload.name}: {counts}"
            print(line)
            grown = list_grown_counts(before, after, size)
            if dimension in workload.grows:
                grown -= {"rows", "statements"} if workload.has_steps else {"rows"}
            if grown:
                problems.append(line)
    assert not problems, "\n".join(problems)
