"""Status and health queries read a bounded part of an index, regardless of table size."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, make_attempt, make_delivery, make_endpoint
from tests.support.plans import explained
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.ops.alerts.detection import detect_alerts
from webhooks_app.ops.health import Health
from webhooks_app.ops.undelivered import counts
from webhooks_app.ops.undelivered.account import load_account
from webhooks_app.ops.undelivered.backlog import find_oldest_due
from webhooks_app.ops.undelivered.stalls import find_stalls
from webhooks_app.ops.undelivered.totals import count_undelivered

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

ROWS = 5_000
DELIVERIES = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at, attempts,
step, deferrals, lapses, position, occurred_at, last_error, created_at)
SELECT %s, -n, CASE WHEN n %% 2 = 0 THEN 'pending' ELSE 'delivered' END, n %% 4,
CASE WHEN n %% 2 = 0 THEN now() END, 1, 0, 0, 0, n, now(), '', now() FROM generate_series(1, %s) n"""
ATTEMPTS = """INSERT INTO webhooks_app_attempt (id, endpoint_id, event_id, event_type, number, trigger,
status, error, detail, duration_ms, url, signature, reply_headers, reply_body, created_at)
SELECT gen_random_uuid(), %s, '', '', n, 'schedule', 'succeeded', '', '', 1, '', '', '[]', '', now()
FROM generate_series(1, %s) n"""


@pytest.fixture
def endpoint() -> Endpoint:
    """An endpoint that owns nearly all rows, which is the worst case for an index on endpoint."""
    row = make_endpoint()
    make_attempt(make_delivery(make_endpoint(tenant_id="other")))
    with connection.cursor() as cursor:
        for statement in (DELIVERIES, ATTEMPTS):
            cursor.execute(statement, [row.pk, ROWS])
        cursor.execute("ANALYZE webhooks_app_delivery, webhooks_app_attempt")
    return Endpoint.objects.select_related("state").get(pk=row.pk)


def plans(requested: tuple[str, ...], endpoint: Endpoint) -> list[str]:
    """Return the analyzed plans of the queries that these properties run."""
    # `limited_by` runs another query once deliveries have been due for a second.
    health = Health(endpoint, Delivery.objects.earliest("created_at").created_at)
    with CaptureQueriesContext(connection) as captured:
        for name in requested:
            getattr(health, name)
    found = []
    with connection.cursor() as cursor:
        # The planner may or may not use the index on a table with two rows.
        cursor.execute("SET LOCAL enable_seqscan = off")
        for query in captured.captured_queries:
            cursor.execute("EXPLAIN (ANALYZE, BUFFERS, COSTS OFF, TIMING OFF) " + query["sql"])
            found.append("\n".join(row[0] for row in cursor.fetchall()))
    return found


@pytest.mark.parametrize(
    ("requested", "indexes"),
    [
        (
            ("sample", "limited_by", "ever_matched"),
            ["webhooks_attempt_endpoint", "webhooks_delivery_due", "webhooks_delivery_once"],
        ),
    ],
)
def test_every_query_uses_its_index(
    endpoint: Endpoint, requested: tuple[str, ...], indexes: list[str], settings: Any
) -> None:
    # The rate limit query looks up two rows by primary key.
    settings.WEBHOOKS = {**settings.WEBHOOKS, "HOST_RATE_LIMIT": None}
    found = plans(requested, endpoint)
    assert len(found) == len(indexes)
    for index in indexes:
        assert sum(index in plan for plan in found) == indexes.count(index), found
    for plan in found:
        assert "Seq Scan on webhooks_app_delivery" not in plan, plan
        assert "Seq Scan on webhooks_app_attempt" not in plan, plan
        assert "Sort" not in plan, plan
        assert "rows=5000" not in plan, plan
        assert "Rows Removed by Filter" not in plan, plan


def test_account_and_stalls_read_a_bounded_number_of_deliveries(endpoint: Endpoint, monkeypatch: Any) -> None:
    monkeypatch.setattr(counts, "MAX_COUNTED", 10)
    fail = (
        "UPDATE webhooks_app_delivery SET state = 'exhausted', finished_at = now() WHERE state = 'delivered'"
    )
    with connection.cursor() as cursor:
        # With fewer rows, two indexes cost almost the same, and PostgreSQL's versions choose differently.
        cursor.execute("DELETE FROM webhooks_app_delivery WHERE endpoint_id = %s", [endpoint.pk])
        cursor.execute(DELIVERIES, [endpoint.pk, 4 * ROWS])
        cursor.execute(fail)
        cursor.execute("ANALYZE webhooks_app_delivery")
    later = timezone.now() + timedelta(hours=1)
    with explained(analyze=True) as plans:
        account = load_account(endpoint, later)
        assert (account.pending, account.missed, account.is_capped) == (20, 10, True)
        assert account.stall
        assert len(find_stalls(later)) == 2
        assert Endpoint.objects.filter(counts.build_missed_filter(later - timedelta(days=1))).count() == 1
    assert {"webhooks_delivery_due", "webhooks_delivery_missed"} <= set(plans.indexes())
    assert plans.most_read("webhooks_app_delivery") < 100


def test_newest_failures_read_a_bounded_number_of_deliveries(endpoint: Endpoint, monkeypatch: Any) -> None:
    monkeypatch.setattr(counts, "MAX_COUNTED", 10)
    now = timezone.now()
    Delivery.objects.update(state="exhausted", finished_at=now, first_delivered_at=None)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_delivery")
    with explained(analyze=True) as plans:
        counts.list_newest_failed(endpoint, now - timedelta(days=1), None, limit=5)
    assert "webhooks_delivery_missed" in plans.indexes()
    assert plans.most_read("webhooks_app_delivery") < 100


def test_alerts_read_only_recent_failed_deliveries(endpoint: Endpoint) -> None:
    lose = """UPDATE webhooks_app_delivery SET state = 'exhausted',
    finished_at = now() - n * interval '1 minute' FROM generate_series(1, 5000) n WHERE event_id = -n"""
    with connection.cursor() as cursor:
        cursor.execute(lose)
        cursor.execute("ANALYZE webhooks_app_delivery")
    now = timezone.now()
    with explained(analyze=True) as plans:
        seen = detect_alerts(now, now - timedelta(minutes=9.5), now)
    assert seen["acme", None, "exhausted"].lost == 9
    assert "webhooks_delivery_lost" in plans.indexes()
    assert plans.most_read("webhooks_app_delivery") < 50


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["totals", "stalls", "account", "recovery"])
def test_waiting_delayed_deliveries_are_not_read(endpoint: Endpoint, reader: str) -> None:
    now = timezone.now()
    rows = Delivery.objects.filter(endpoint=endpoint)
    rows.update(state="pending", priority=Delivery.Priority.DELAYED, due_at=now + timedelta(days=1))
    rows.filter(event_id=-ROWS).update(due_at=now, attempts=0)
    rows.filter(event_id=1 - ROWS).update(priority=Delivery.Priority.RETRY)
    Delivery.objects.exclude(endpoint=endpoint).delete()
    EndpointState.objects.update(blocked_at=now)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_delivery")
    later = now + timedelta(hours=1)
    readers = {
        "totals": lambda: count_undelivered(later)[:3] == (1, 1, 0),
        "stalls": lambda: len(find_stalls(later)) == 1,
        "account": lambda: load_account(endpoint, later).pending == 2,
        "recovery": lambda: recover(OPERATOR, endpoint, since=now - timedelta(days=1)).total == 0,
    }
    with explained(analyze=True) as plans:
        assert readers[reader]()
    assert plans.most_read("webhooks_app_delivery") < 100


DELAYED = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at, attempts,
step, deferrals, lapses, position, occurred_at, last_error, created_at)
SELECT id, -n, 'pending', %s, now() + interval '1 day' + n * interval '1 s', 0, 0, 0, 0, 0, now(), '', now()
FROM webhooks_app_endpoint, generate_series(%s::int, %s::int) n"""


@pytest.mark.slow
@pytest.mark.parametrize("reader", [count_undelivered, find_stalls, find_oldest_due])
def test_work_does_not_grow_with_the_delayed_deliveries(reader: Any) -> None:
    for number in range(5):
        make_endpoint(tenant_id=f"tenant-{number}")
    make_delivery(make_endpoint())
    measured = []
    for first, last in ((1, 1_000), (1_001, 8_000)):
        with connection.cursor() as cursor:
            cursor.execute(DELAYED, [int(Delivery.Priority.DELAYED), first, last])
            cursor.execute("ANALYZE webhooks_app_delivery")
        with explained(analyze=True) as plans:
            reader(timezone.now() + timedelta(hours=1))
        measured.append(plans)
    few, many = measured
    assert many.most_blocks() < 2 * few.most_blocks()
    assert many.highest_cost() < 2 * few.highest_cost()


@pytest.mark.slow
def test_oldest_due_delivery_is_found_without_probing_idle_endpoints(endpoint: Endpoint) -> None:
    for number in range(100):
        make_endpoint(tenant_id=f"tenant-{number}")
    with explained(analyze=True) as plans:
        assert find_oldest_due(timezone.now() + timedelta(hours=1))
    scans = [node for _, nodes in plans.statements for node in nodes]
    probes = [node["Actual Loops"] for node in scans if node.get("Relation Name") == "webhooks_app_delivery"]
    assert max(probes) < 10
