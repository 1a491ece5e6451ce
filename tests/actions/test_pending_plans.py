"""Queries on pending deliveries that run under locks use an index and read few rows."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connection
from django.db.models import F
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, URL, make_endpoint
from tests.support.plans import explained
from webhooks_app.actions.deliveries import cancel
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.actions.deliveries.missed import CHUNK_SIZE, list_missed_events
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.actions.jobs.job import BATCH_SIZE
from webhooks_app.actions.jobs.retry_now import MAX_INLINE_DELIVERIES, RetryNowSteps
from webhooks_app.core.retries.policies import PRESETS
from webhooks_app.core.states import CANCELLED
from webhooks_app.db.transactions import open_cursor
from webhooks_app.models import Delivery, Endpoint, Job
from webhooks_app.pipeline.lease import probes
from webhooks_app.pipeline.lease.probes import resume_failed_probes
from webhooks_app.worker.sweep import run_sweep

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

MANY = 12_000
EVENTS = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at, recorded_at,
  fanned_out_at, fan_out_cursor)
SELECT 'evt_old' || n, 'order.paid', 'acme', 'live', now(), now(), now(), 0
FROM generate_series(1, %s) n
"""
DELIVERIES = """
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at, attempts, step, deferrals,
  lapses, position, last_error, occurred_at, created_at)
SELECT %(endpoint)s, id, %(state)s, id %% 3,
  CASE WHEN %(state)s = 'pending' THEN now() + (id %% 1440 + 1) * interval '1 minute' END,
  2, 1, 0, 0, id, '', now(), now() FROM webhooks_app_event ORDER BY id
"""
DELIVERY = "webhooks_app_delivery"


@pytest.fixture
def endpoint(request: pytest.FixtureRequest) -> Endpoint:
    """An endpoint with a large backlog, stored after another endpoint's deliveries.

    With the `young` parameter, the planner's statistics predate the backlog.
    """
    other, row = make_endpoint(), make_endpoint()
    with connection.cursor() as cursor:
        cursor.execute(EVENTS, [MANY])
        cursor.execute(DELIVERIES, {"endpoint": other.pk, "state": "delivered"})
        cursor.execute(f"ANALYZE webhooks_app_event, {DELIVERY}")
        # The deliveries are due in minutes to a day.
        cursor.execute(DELIVERIES, {"endpoint": row.pk, "state": "pending"})
        if getattr(request, "param", None) != "young":
            cursor.execute(f"ANALYZE {DELIVERY}")
        # The usual setting for SSD storage.
        cursor.execute("SET LOCAL random_page_cost = 1.1")
    return row


@pytest.mark.slow
@pytest.mark.parametrize("endpoint", ["young"], indirect=True)
def test_missed_events_plan_with_stale_statistics(endpoint: Endpoint) -> None:
    """A planner that expects one delivery could compare each event with all deliveries."""
    Delivery.objects.filter(endpoint=endpoint).update(state="delivered", first_delivered_at=timezone.now())
    with explained(analyze=True) as plans:
        assert list_missed_events(OPERATOR, endpoint).rows == []
    assert plans.most_read(DELIVERY) <= 4 * CHUNK_SIZE


def test_plan_for_finishing_a_batch(endpoint: Endpoint) -> None:
    with explained(analyze=True) as plans:
        finish_pending_batch(endpoint.pk, FinalState(CANCELLED))
    assert Delivery.objects.filter(state=CANCELLED).count() == cancel.BATCH_SIZE
    # The rows that an UPDATE returns are not additional reads.
    plans.statements = [
        (sql, [node for node in nodes if node["Node Type"] != "ModifyTable"])
        for sql, nodes in plans.statements
    ]
    assert plans.most_read(DELIVERY) <= cancel.BATCH_SIZE


def test_plan_for_a_url_change(endpoint: Endpoint) -> None:
    with explained(analyze=True) as plans:
        update_endpoint(OPERATOR, endpoint, {"url": URL + "/new", "retarget_pending": True})
    assert plans.most_read(DELIVERY) <= MAX_INLINE_DELIVERIES + 1


@pytest.mark.slow
@pytest.mark.parametrize("endpoint", ["known", "young"], indirect=True)
def test_plan_for_a_hasten_batch(endpoint: Endpoint) -> None:
    update_endpoint(OPERATOR, endpoint, {"url": URL + "/new", "retarget_pending": True})
    job = Job.objects.get()
    # The first batch reads all pending deliveries once, to find the oldest.
    job.cursor = RetryNowSteps().find_batch(job).cursor
    for _ in range(2):
        with explained(analyze=True) as plans:
            portion = RetryNowSteps().find_batch(job)
        assert len(portion.rows) == BATCH_SIZE
        # A scan of the global index also reads the other endpoint's rows.
        assert plans.most_read(DELIVERY) <= 2 * BATCH_SIZE
        job.cursor = portion.cursor


@pytest.mark.slow
def test_deferred_deliveries_are_found_among_those_due_soon(endpoint: Endpoint) -> None:
    now, policy = timezone.now(), PRESETS["exponential"]
    assert policy.breaker is not None
    long_retry = replace(policy, breaker=replace(policy.breaker, open_seconds=4 * 3600.0))
    with connection.cursor() as cursor:
        # At this size the planner prefers a sort. For a large table it prefers a primary key scan.
        cursor.execute("SET LOCAL enable_sort = off")
    with explained() as plans, open_cursor("default") as tx:
        resume_failed_probes(tx, {endpoint.pk: long_retry}, now)
    assert Delivery.objects.filter(due_at=now).count() == 3 * probes.MAX_SCANNED_RETRIES  # Per priority.
    assert plans.indexes_read() == {"webhooks_delivery_due"}


def test_search_for_deferred_deliveries_reads_few_ordinary_retries(endpoint: Endpoint) -> None:
    """A flapping circuit breaker could otherwise delay recording for all tenants."""
    Delivery.objects.update(attempts=1)
    policy = PRESETS["exponential"]
    assert policy.breaker is not None
    long_retry = replace(policy, breaker=replace(policy.breaker, open_seconds=86_400.0))
    with explained(analyze=True) as plans, open_cursor("default") as tx:
        resume_failed_probes(tx, {endpoint.pk: long_retry}, timezone.now())
    assert plans.most_read(DELIVERY) <= probes.MAX_SCANNED_RETRIES


@pytest.mark.slow
def test_periodic_sweep_reads_only_the_first_retry(endpoint: Endpoint) -> None:
    """With few endpoints, PostgreSQL could scan the whole table for each one and stall the worker loop."""
    Delivery.objects.filter(state="delivered").delete()
    Delivery.objects.update(attempts=1, due_at=F("due_at") + timedelta(days=1))
    with connection.cursor() as cursor:
        cursor.execute(f"ANALYZE {DELIVERY}")
    with explained(analyze=True) as plans:
        run_sweep("default")
    assert plans.most_read(DELIVERY) <= 10
