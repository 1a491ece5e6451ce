"""The queries for an endpoint's failed deliveries stop at their real limit, on each database."""

from contextlib import contextmanager
from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import make_delivery, make_endpoint
from tests.support.plans import explained
from webhooks_app.actions.deliveries.eligible import EligibleEvents
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.ops.undelivered import counts, recoverable
from webhooks_app.ops.undelivered.counts import MAX_COUNTED

pytestmark = [pytest.mark.django_db, pytest.mark.slow, pytest.mark.usefixtures("truncated_tables")]

INSERT = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step,
deferrals, lapses, position, occurred_at, last_error, created_at, finished_at, first_delivered_at)
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)
SELECT %s, -n - %s, %s, 0, 1, 0, 0, 0, n, %s, '', %s, %s, %s FROM numbers"""


def add_deliveries(endpoint, state, count, age=timedelta(0)):
    now = connection.ops.adapt_datetimefield_value(timezone.now() - age)
    delivered_at = now if state == "delivered" else None
    offset = Delivery.objects.count()
    with connection.cursor() as cursor:
        cursor.execute(INSERT, [count, endpoint.pk, offset, state, now, now, now, delivered_at])
        cursor.execute("ANALYZE webhooks_app_delivery")


def list_readers(endpoint):
    endpoint = Endpoint.objects.select_related("state").get(pk=endpoint.pk)
    now = timezone.now()
    since = now - timedelta(days=1)
    eligible = {endpoint.pk: EligibleEvents(endpoint, now)}
    return {
        "count": lambda: counts.count_deliveries([endpoint], {endpoint.pk: since}, now),
        "newest": lambda: counts.list_newest_failed(endpoint, since, None, limit=5),
        "recoverable": lambda: recoverable.count_recoverable_failures([endpoint], eligible, now),
        "filter": lambda: Endpoint.objects.filter(counts.build_missed_filter(since)).count(),
    }


@pytest.mark.pg
@pytest.mark.parametrize(
    ("failed", "delivered", "failed_elsewhere"),
    [(50_000, 0, 0), (10_000, 100_000, 0), (10_000, 0, 40_000), (10, 0, 40_000)],
)
def test_postgresql_reads_at_most_the_limit(failed, delivered, failed_elsewhere):
    before, endpoint, after = (make_endpoint(tenant_id=name) for name in "abc")
    make_delivery(before)  # Without any event, a join would not read the deliveries.
    add_deliveries(endpoint, "exhausted", failed)
    add_deliveries(endpoint, "delivered", delivered)
    for other in (before, after):
        add_deliveries(other, "exhausted", failed_elsewhere // 2)
    rows_read = {}
    for name, read in list_readers(endpoint).items():
        with explained(analyze=True) as plans:
            read()
        rows_read[name] = plans.most_read("webhooks_app_delivery")
    assert max(rows_read.values()) <= min(failed, MAX_COUNTED) + 10, rows_read


def test_dismissed_failures_are_not_counted_one_by_one():
    endpoint = make_endpoint()
    make_delivery(make_endpoint(tenant_id="other"))
    measured = {}
    for count in (5_000, 45_000):
        add_deliveries(endpoint, "exhausted", count, age=timedelta(days=3))
        EndpointState.objects.update(dismissed_at=timezone.now() - timedelta(days=2))
        for name, read in list_readers(endpoint).items():
            measured.setdefault(name, []).append(measure_work(read))
    del measured["newest"]  # It lists dismissed failures too.
    assert all(many <= few + 20 for few, many in measured.values()), measured


def measure_work(read):
    if connection.vendor == "sqlite":
        with count_sqlite_steps() as steps:
            read()
        return len(steps)
    with explained(analyze=True) as plans:
        read()
    return plans.most_blocks()


@contextmanager
def count_sqlite_steps():
    """Yield a list that gets an item for each hundred instructions that SQLite runs."""
    steps = []
    connection.connection.set_progress_handler(lambda: steps.append(None), 100)
    try:
        yield steps
    finally:
        connection.connection.set_progress_handler(None, 0)


@pytest.mark.skipif(connection.vendor != "sqlite", reason="It counts SQLite's instructions.")
def test_work_of_sqlite_does_not_grow_beyond_the_limit():
    endpoints = [make_endpoint(tenant_id=name) for name in "abc"]
    measured = {}
    for count in (MAX_COUNTED + 1, 5 * MAX_COUNTED):
        for endpoint in endpoints:
            add_deliveries(endpoint, "exhausted", count)
        for name, read in list_readers(endpoints[1]).items():
            measured.setdefault(name, []).append(measure_work(read))
    assert all(many <= 1.1 * few + 2 for few, many in measured.values()), measured
