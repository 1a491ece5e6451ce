"""Waits and the concurrency limit are found in a bounded number of rows, however busy the endpoint is."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import make_endpoint, make_event
from tests.support.plans import explained
from webhooks_app.models import Delivery, Endpoint, EndpointState, Event
from webhooks_app.ops.health import Health
from webhooks_app.ops.undelivered import concurrency

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.pg,
    pytest.mark.slow,
    pytest.mark.usefixtures("truncated_tables"),
]

ROWS = 50_000
# The deliveries are spread over a day. One in a hundred belongs to the second endpoint.
DELIVERIES = """INSERT INTO webhooks_app_delivery (id, endpoint_id, event_id, state, priority, attempts, step,
deferrals, lapses, position, occurred_at, last_error, created_at)
SELECT id, CASE WHEN id %% 100 = 0 THEN %s ELSE %s END, id, 'delivered', 0, 1, 0, 0, 0, -id, recorded_at, '',
recorded_at FROM webhooks_app_event WHERE id < 0"""
ATTEMPTS = """INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number,
trigger, status, error, detail, duration_ms, url, signature, reply_headers, reply_body, created_at)
SELECT (lpad(to_hex((extract(epoch FROM created_at) * 1000)::bigint), 12, '0') || lpad(to_hex(-id), 20, '0'))
::uuid, id, endpoint_id, '', '', 1, 'schedule', 'succeeded', '', '', 0, '', '', '[]', '',
created_at + interval '2 s' FROM webhooks_app_delivery"""


def copy_event(cursor):
    event = make_event()
    values = {field.column: field.column for field in Event._meta.concrete_fields}
    at = f"recorded_at - n * interval '1 day' / {ROWS}"
    values |= {
        "id": "-n",
        "public_id": "'evt_' || n",
        "outbox_id": "-n",
        "recorded_at": at,
        "fanned_out_at": at,
    }
    cursor.execute(
        f"""INSERT INTO webhooks_app_event ({", ".join(values)}) SELECT {", ".join(values.values())}
        FROM webhooks_app_event, generate_series(1, {ROWS}) n WHERE id = {event.pk}"""
    )


def load_health(endpoint):
    return Health(Endpoint.objects.select_related("state").get(pk=endpoint.pk), timezone.now())


def test_reads_are_bounded(monkeypatch):
    busy, quiet, idle = (make_endpoint() for _ in range(3))
    with connection.cursor() as cursor:
        copy_event(cursor)
        cursor.execute(DELIVERIES, [quiet.pk, busy.pk])
        cursor.execute(ATTEMPTS)
        cursor.execute("ANALYZE webhooks_app_event, webhooks_app_delivery, webhooks_app_attempt")
    with explained(analyze=True) as plans:
        assert load_health(idle).waits is None
        assert not load_health(quiet).waits.is_sample
        waits = load_health(busy).waits
    assert (waits.is_sample, waits.median_seconds) == (True, 2)
    plans.check()
    for table in ("attempt", "delivery", "event"):
        assert plans.most_read(f"webhooks_app_{table}") < 2_500
    assert plans.most_blocks() < 30_000

    # In the worst case, all due deliveries wait behind one that is in flight.
    monkeypatch.setattr(concurrency, "MAX_COUNTED", 100)
    now = timezone.now()
    until = now + timedelta(minutes=1)
    rows = Delivery.objects.filter(endpoint=busy)
    rows.update(
        state="pending", priority=Delivery.Priority.ORDERED, lane="a", due_at=now - timedelta(hours=1)
    )
    rows.filter(pk=-1).update(lease_until=until)
    claims = {"token": [until.timestamp(), 4]}
    EndpointState.objects.update(window=4, latency_ms=2_000, progress_at=now, claims=claims)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE webhooks_app_delivery")
    with explained(analyze=True) as plans:
        assert load_health(busy).account.concurrency_hold is None
    assert plans.most_read("webhooks_app_delivery") < 500
