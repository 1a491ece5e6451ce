"""Every frequent query in the pipeline uses an index."""

from collections.abc import Callable

import pytest
from django.db import connection

from tests.support.pipeline.driving import ALIAS, claim, run_pipeline, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.plans import BIG, explained
from webhooks_app.db.transactions import open_cursor
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, Event, OutboxEntry
from webhooks_app.ops.doctor.flow import check_outbox
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.fan_out.entries import has_pending_entries
from webhooks_app.worker import inline, sweep
from webhooks_app.worker.polling import poll_database

pytestmark = [pytest.mark.django_db, pytest.mark.pg, pytest.mark.usefixtures("truncated_tables")]

EVENTS, PER_EVENT = 6_000, 3
ROWS = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at, recorded_at,
  outbox_alias, outbox_id, fanned_out_at, fan_out_cursor)
SELECT 'evt_old' || n, 'order.paid', 'tenant-' || n %% 500, 'live', now(), now(), 'default', n, now(), 0
FROM generate_series(1, {events}) n;
INSERT INTO webhooks_app_outboxentry (event_id, type, tenant_id, environment, body, occurred_at, recorded_at,
  dispatched_at, failures)
SELECT 'evt_old' || n, 'order.paid', 'tenant-' || n %% 500, 'live', '{{}}', now(), now(), now(), 0
FROM generate_series(1, {events}) n;
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, due_at, attempts, step, deferrals,
  lapses, position, last_error, occurred_at, created_at, finished_at)
SELECT (%s::bigint[])[1 + (e.id + n) %% {endpoints}], e.id,
  CASE WHEN n = 0 THEN 'pending' ELSE 'delivered' END, n %% 3,
  CASE WHEN n = 0 THEN now() + interval '1 day' END, 1, 0, 0, 0, e.id, '', now(), now(), now()
FROM webhooks_app_event e, generate_series(0, {each}) n;
INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number, trigger, status,
  error, detail, duration_ms, url, signature, reply_headers, reply_body, created_at)
SELECT gen_random_uuid(), d.id, d.endpoint_id, 'evt', 'order.paid', 1, 'schedule', 'succeeded', '', '', 5,
  'https://x', '', '[]', '', now() FROM webhooks_app_delivery d
  WHERE d.event_id %% 3 = 0;
"""


@pytest.fixture
def large_dataset() -> list[Endpoint]:
    """Create 6,000 events and 18,000 deliveries for 50 endpoints. A third are pending but not due."""
    endpoints = EndpointFactory.create_batch(50)
    sql = ROWS.format(events=EVENTS, endpoints=len(endpoints), each=PER_EVENT - 1)
    with connection.cursor() as cursor:
        cursor.execute(sql, [[endpoint.pk for endpoint in endpoints]])
        cursor.execute("ANALYZE " + ", ".join([*sorted(BIG), "webhooks_app_endpointstate"]))
    return endpoints


def test_fan_out_uses_indexes(large_dataset: list[Endpoint]):
    emit_for(large_dataset[0], 5)
    with explained() as plans:
        inline.fan_out()
    plans.check()
    assert {"webhooks_outbox_by_tenant", "webhooks_event_unfanned"} <= plans.indexes()


def test_round_robin_fan_out_uses_indexes(large_dataset: list[Endpoint], monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 5)
    for tenant in (*(endpoint.tenant_id for endpoint in large_dataset[:4]), None):
        emit_for(tenant, 4)
    with explained() as plans:
        inline.fan_out()
    plans.check()
    assert any("RECURSIVE" in sql for sql, _ in plans.statements)
    assert any("LATERAL" in sql for sql, _ in plans.statements)
    assert "webhooks_app_outboxentry_pkey" not in plans.indexes_read()


@pytest.mark.slow
@pytest.mark.parametrize("tenants", ["tenant_id", "'the only one'"])
def test_stale_backlog_statistics_do_not_cause_scan(
    tenants: str, large_dataset: list[Endpoint], monkeypatch: pytest.MonkeyPatch
):
    """If the planner assumes that all entries are pending, it may scan dispatched ones by primary key."""
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE webhooks_app_outboxentry SET dispatched_at = NULL, tenant_id = {tenants}")
        cursor.execute("ANALYZE webhooks_app_outboxentry")
        cursor.execute("UPDATE webhooks_app_outboxentry SET dispatched_at = now()")
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 5)
    for tenant in (large_dataset[0].tenant_id, "the only one", None):
        emit_for(tenant, 4)
    with explained() as plans:
        assert has_pending_entries(ALIAS)
        inline.fan_out()
    plans.check()
    assert "webhooks_app_outboxentry_pkey" not in plans.indexes_read()


def test_long_identity_lists_use_hash_lookup():
    """A linear search of 1,000 identities for hundreds of endpoints and events would take seconds."""
    with open_cursor(ALIAS) as tx:
        expression, values = tx.dialect.filter_json_array("identity_ids", [f"u{n}" for n in range(500)])
        tx.execute(f"EXPLAIN SELECT {expression} FROM webhooks_app_endpoint", values)
        assert "hashed SubPlan" in str(tx.fetchall())


def test_pending_work_is_counted_and_listed_by_index(large_dataset: list[Endpoint]):
    emit_for(large_dataset[0], 3)
    with explained() as plans:
        (finding, *_) = check_outbox()
        rows = OutboxEntry.objects.filter(dispatched_at__isnull=True, set_aside_at__isnull=True)
        assert len(rows.order_by("-pk")[:50]) == 3
    assert "the oldest waiting event was recorded" in finding.message
    plans.check()
    assert plans.indexes() - {"webhooks_event_unfanned", "webhooks_outbox_set_aside"} == {
        "webhooks_outbox_by_tenant"
    }


@pytest.mark.slow
def test_lease_uses_indexes(large_dataset: list[Endpoint]):
    for endpoint in (large_dataset[0], large_dataset[10], large_dataset[30]):
        waiting(endpoint, 5)
    for endpoints in (large_dataset[:1], large_dataset[1:20], large_dataset[20:]):
        with explained() as plans:
            assert claim(*endpoints).deliveries
        plans.check()
        assert "webhooks_delivery_due" in plans.indexes()


@pytest.mark.slow
def test_ending_deliveries_of_endpoint_uses_indexes(large_dataset: list[Endpoint]):
    waiting(large_dataset[0], 5)
    large_dataset[0].state.enabled = False
    large_dataset[0].state.save()
    with explained() as plans:
        assert len(claim(*large_dataset[:20]).failed) == 5
    plans.check()


@pytest.mark.slow
def test_recording_uses_indexes(
    large_dataset: list[Endpoint], receiver: Receiver, configure: Callable[..., None]
):
    configure(UNPROVEN_RATE_LIMIT=None)
    waiting(large_dataset[0], 40)
    receiver.script(large_dataset[0], *[reply(500)] * 20)
    with explained() as plans:
        run_pipeline()
    assert len(receiver.requests) == 40
    plans.check()


def test_poll_and_sweep_use_indexes(large_dataset: list[Endpoint], monkeypatch):
    waiting(large_dataset[0], 2)
    EndpointState.objects.filter(pk=large_dataset[1].pk).update(next_at=None, due_at=None)
    # The totals are updated once a minute, and scan the few audit entries in these tests without an index.
    monkeypatch.setattr(sweep, "update_totals", lambda: False)
    with explained() as plans:
        assert poll_database(ALIAS).next_at is not None
        sweep.run_sweep(ALIAS)
    plans.check()


def test_user_facing_lists_use_indexes(large_dataset: list[Endpoint]):
    """This covers an endpoint's deliveries and attempts, a delivery's attempts, and event lookup by ID."""
    endpoint, delivery = large_dataset[0], Delivery.objects.order_by("pk").first()
    with explained() as plans:
        list(Attempt.objects.filter(endpoint=endpoint).order_by("-pk")[:25])
        list(Attempt.objects.filter(delivery=delivery).order_by("number"))
        list(Delivery.objects.filter(endpoint=endpoint, state="pending", priority=0).order_by("due_at")[:25])
        list(Delivery.objects.filter(event_id=delivery.event_id))
        list(Event.objects.filter(public_id="evt_old77"))
        list(Event.objects.filter(tenant_id="tenant-7").order_by("-occurred_at")[:25])
        list(OutboxEntry.objects.filter(event_id="evt_old77"))
    plans.check()


@pytest.mark.parametrize(
    ("index", "rows"),
    [
        ("webhooks_state_warn", "warn_at <= now() ORDER BY warn_at"),
        ("webhooks_state_alarm", "next_at <= now() ORDER BY next_at"),
    ],
)
def test_due_endpoints_are_found_without_scanning_others(index: str, rows: str):
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL enable_seqscan = off")
        cursor.execute(f"EXPLAIN SELECT endpoint_id FROM webhooks_app_endpointstate WHERE {rows} LIMIT 100")
        assert index in str(cursor.fetchall())
