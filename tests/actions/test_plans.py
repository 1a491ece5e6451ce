"""Queries for missed events use indexes and read a bounded number of rows."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_endpoint
from tests.support.plans import Plans, explained
from webhooks_app.actions.deliveries import missed
from webhooks_app.actions.jobs.job import BATCH_SIZE
from webhooks_app.actions.jobs.recover import RecoverSteps, recover
from webhooks_app.db import key_ranges
from webhooks_app.models import Endpoint, Job

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

EVENTS, DAYS, WINDOW = 24_000, 20, 5
# One tenant has 90% of the events and another has 2%. The timestamps are sequential.
ROWS = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at, recorded_at,
  outbox_alias, outbox_id, fanned_out_at, fan_out_cursor)
SELECT 'evt_old' || n, 'order.paid',
  CASE WHEN n %% 50 = 0 THEN 'few' WHEN n %% 10 = 1 THEN 'rest-' || n %% 70 ELSE 'many' END,
  'live', moment, moment, 'default', n, moment, 0
FROM (SELECT n, now() - %(span)s + n * (%(span)s / %(events)s) AS moment
  FROM generate_series(1, %(events)s) n) made;
"""
# 10% of the deliveries are dead, and another 10% of the events have no delivery.
DELIVERIES = """
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step, deferrals,
  lapses, position, last_error, occurred_at, created_at, finished_at, first_delivered_at)
SELECT %(endpoint)s, id, CASE WHEN digit = 3 THEN 'exhausted' ELSE 'delivered' END, 0, 1, 0, 0, 0, id, '',
  occurred_at, occurred_at, occurred_at, CASE WHEN digit <> 3 THEN occurred_at END
FROM (SELECT *, (outbox_id + outbox_id / 50) %% 10 AS digit FROM webhooks_app_event) AS event
WHERE digit <> 7
"""
EVENT, DELIVERY = "webhooks_app_event", "webhooks_app_delivery"


@pytest.fixture(params=["many", "few", None])
def endpoint(request: pytest.FixtureRequest) -> Endpoint:
    """An endpoint of the tenant that has most events, of one that has few, or of the platform."""
    row = make_endpoint(tenant_id=request.param)
    other = make_endpoint(tenant_id=request.param)
    Endpoint.objects.update(created_at=timezone.now() - timedelta(days=DAYS + 1))
    with connection.cursor() as cursor:
        cursor.execute(ROWS, {"events": EVENTS, "span": timedelta(days=DAYS)})
        for each in (row, other):
            cursor.execute(DELIVERIES, {"endpoint": each.pk})
        cursor.execute(f"ANALYZE {EVENT}, {DELIVERY}")
        # The usual setting for SSD storage. With the default cost, a table of this size is scanned
        # sequentially.
        cursor.execute("SET LOCAL random_page_cost = 1.1")
    return Endpoint.objects.get(pk=row.pk)


def bounded(plans: Plans, maximum: int) -> None:
    """Assert that indexes limit every statement to this many rows per table."""
    plans.check()
    assert plans.most_read(EVENT) <= maximum
    assert plans.most_read(DELIVERY) <= maximum


@pytest.mark.slow
def test_recovery_batch_plan(endpoint: Endpoint):
    job = recover(OPERATOR, endpoint, since=timezone.now() - timedelta(days=DAYS))
    # Start halfway through. Rows that were already processed must not be read again.
    Job.objects.filter(pk=job.pk).update(cursor=job.params["last"] - EVENTS // 2)
    job.refresh_from_db()
    with explained(analyze=True) as plans:
        portion = RecoverSteps().find_batch(job)
    assert len(portion.rows) == (48 if endpoint.tenant_id == "few" else BATCH_SIZE)
    bounded(plans, key_ranges.INITIAL_RANGE_SIZE * key_ranges.GROWTH_FACTOR)


@pytest.mark.slow
def test_recovery_count_plan(endpoint: Endpoint):
    """A tenant's time range uses its index. The platform has no index on time and reads every event."""
    with explained(analyze=True) as plans:
        job = recover(OPERATOR, endpoint, since=timezone.now() - timedelta(hours=WINDOW))
    assert job.total
    if endpoint.tenant_id is not None:
        bounded(plans, EVENTS * WINDOW // 24 // DAYS)


@pytest.mark.slow
def test_missed_events_page_plan(endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(missed, "CHUNK_SIZE", 500)
    first = missed.list_missed_events(OPERATOR, endpoint, limit=20)
    with explained(analyze=True) as plans:
        page = missed.list_missed_events(OPERATOR, endpoint, cursor=first.cursor, limit=20)
    assert len(page.rows) == 20
    # Finding the end of a chunk reads a few extra rows.
    bounded(plans, 510)
