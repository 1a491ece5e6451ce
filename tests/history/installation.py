"""An installation whose measured rows are always the same, and whose unrelated history has a given size.

The measured rows are the events of the last hour, those of two hours ten days ago, those that are past their
retention period, and all events of the tenant `small`. The unrelated history lies before and after the two
hours. A quarter of it belongs to `acme`, and the rest to other tenants. A platform endpoint gets every event.
"""

from datetime import timedelta
from typing import NamedTuple

from django.db import connection
from django.utils import timezone

from tests.support.actions.builders import make_endpoint
from tests.support.api import rows
from tests.support.pipeline.factories import EndpointFactory, SecretFactory
from tests.support.plugins.table_bloat import empty_tables
from webhooks_app.models import (
    Attempt,
    AuditEntry,
    Delivery,
    Endpoint,
    EndpointSecret,
    EndpointState,
    Event,
    OutboxEntry,
    Tenant,
)


class Size(NamedTuple):
    """The numbers of unrelated events and tenants, and the first key of each large table."""

    events: int
    tenants: int
    first_key: int


# Each row is an event. The 20 unrelated events that are backdated or delayed stay outside the periods.
_PLAN = """CREATE TEMPORARY TABLE planned AS
WITH unrelated AS (
    SELECT n, interval '29 days' - interval '27 days' * n / %(events)s AS age
    FROM generate_series(1, %(events)s) n
), measured(start, step, count, tenant) AS (VALUES
    (interval '55 minutes', interval '20 seconds', 150, NULL),
    (interval '10 days', interval '45 seconds', 150, NULL),
    (interval '32 days', interval '1 minute', 30, NULL),
    (interval '28 days 7 hours', interval '1 day', 20, 'small')
), events AS (
    SELECT CASE WHEN age < interval '10 days 6 hours' THEN age - interval '12 hours' ELSE age END AS age,
        CASE WHEN mod(n, 4) = 0 THEN 'acme' ELSE 'other-' || mod(n / 4, %(tenants)s) END AS tenant,
        'old-' || n AS subject, mod(n, 200) = 1 AS has_failed,
        mod(n, %(events)s / 10) = 2 AS is_backdated, mod(n, %(events)s / 10) = 3 AS is_delayed
    FROM unrelated
    UNION ALL
    SELECT start - step * n, COALESCE(tenant, (ARRAY['acme', 'other-0', 'other-1'])[mod(n, 3) + 1]),
        'order-' || mod(n, 5), mod(n, 10) = 0, n = 7, n = 8
    FROM measured, generate_series(1, count) n
)
SELECT row_number() OVER (ORDER BY age DESC, tenant) AS n, tenant, subject, has_failed, %(now)s - age AS at,
    %(now)s - age - CASE WHEN is_backdated THEN interval '2 hours' ELSE interval '0' END AS occurred_at,
    CASE WHEN is_delayed THEN %(now)s - age + interval '2 minutes' END AS deliver_at
FROM events"""
_ENTRIES = """INSERT INTO webhooks_app_outboxentry (event_id, type, tenant_id, identity_id, subject,
    environment, body, occurred_at, recorded_at, deliver_at, dispatched_at, failures, transaction_id,
    owner_kind, owner_id, sequence)
SELECT 'evt_' || lpad(n::text, 26, '0'), 'order.paid', tenant, subject, subject, 'live', '{"data": {}}',
    occurred_at, at, deliver_at, at, 0, NULL, 'order', subject, n
FROM planned ORDER BY n"""
_EVENTS = """INSERT INTO webhooks_app_event (public_id, type, tenant_id, identity_id, subject, environment,
    occurred_at, recorded_at, deliver_at, outbox_alias, outbox_id, fanned_out_at, fan_out_cursor,
    owner_kind, owner_id)
SELECT event_id, type, tenant_id, identity_id, subject, environment, occurred_at, recorded_at, deliver_at,
    'default', id, dispatched_at, 0, owner_kind, owner_id
FROM webhooks_app_outboxentry ORDER BY id"""
_DELIVERIES = """INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step,
    deferrals, lapses, position, occurred_at, last_error, delayed_until, first_delivered_at, created_at,
    finished_at)
SELECT target.id, %(first_key)s + n - 1, CASE WHEN target.has_failed THEN 'exhausted' ELSE 'delivered' END, 0,
    1, 0, 0, 0, n, occurred_at, CASE WHEN target.has_failed THEN 'status_5xx' ELSE '' END, deliver_at,
    CASE WHEN NOT target.has_failed THEN at END, at, at
FROM planned JOIN webhooks_app_endpoint p ON p.tenant_id = tenant,
LATERAL (VALUES (p.id, has_failed), (%(platform)s, has_failed AND tenant = 'acme')) target(id, has_failed)
ORDER BY n, target.id"""
# An attempt's ID begins with its time in milliseconds.
_ATTEMPTS = """INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number,
    trigger, status, error, detail, http_status, duration_ms, url, signature, reply_headers, reply_body,
    created_at)
SELECT (lpad(to_hex((extract(epoch FROM created_at) * 1000)::bigint), 12, '0')
    || lpad(to_hex(id), 20, '0'))::uuid, id, endpoint_id, 'evt_' || lpad(position::text, 26, '0'),
    'order.paid', 1, 'schedule', CASE state WHEN 'delivered' THEN 'succeeded' ELSE 'failed' END, last_error,
    '', CASE state WHEN 'delivered' THEN 200 ELSE 500 END, 3, 'https://x.hooks.test/', '', '[]', '',
    created_at
FROM webhooks_app_delivery ORDER BY id"""
_AUDIT_ENTRIES = """INSERT INTO webhooks_app_auditentry (public_id, action, actor_kind, actor_id, target_type,
    target_id, tenant_id, request_id, details, created_at)
SELECT 'aud_' || lpad(n::text, 26, '0'), 'webhook.updated', 'system', '', 'webhook', 'whk_' || n, tenant, '',
    '{}', at
FROM planned ORDER BY n"""
_LARGE_TABLES = [model._meta.db_table for model in (OutboxEntry, Event, Delivery, AuditEntry)]


def fill(size):
    """Replace all rows, and return the values that the workloads refer to by name."""
    now = timezone.now()
    empty_tables(connection, -1)
    endpoints = _create_endpoints(size.tenants, created_at=now - timedelta(days=40))
    params = {**size._asdict(), "now": now, "platform": endpoints[None].pk}
    with connection.cursor() as cursor:
        for table in _LARGE_TABLES:  # Unlike `setval()`, this is rolled back.
            cursor.execute(f"ALTER TABLE {table} ALTER COLUMN id RESTART WITH {size.first_key}")
        # A sample that contains every row gives the same statistics in each run.
        for table in (*_LARGE_TABLES, Attempt._meta.db_table):
            cursor.execute(f"ALTER TABLE {table} ALTER COLUMN id SET STATISTICS 300")
        for statement in (_PLAN, _ENTRIES, _EVENTS, _DELIVERIES, _ATTEMPTS, _AUDIT_ENTRIES):
            cursor.execute(statement, params)
        values = _name_rows(endpoints) | _name_times(now)
        cursor.execute("ANALYZE")
    return values


def _create_endpoints(tenant_count, *, created_at):
    names = [f"other-{number}" for number in range(tenant_count)]
    Tenant.objects.bulk_create(Tenant(id=name) for name in ("acme", "small", *names))
    others = Endpoint.objects.bulk_create(EndpointFactory.build(tenant_id=name) for name in names)
    EndpointState.objects.bulk_create(EndpointState(endpoint=endpoint) for endpoint in others)
    EndpointSecret.objects.bulk_create(SecretFactory.build(endpoint=endpoint) for endpoint in others)
    url = "https://x.hooks.test/"
    endpoints = {name: make_endpoint(tenant_id=name, url=url) for name in ("acme", "small", None)}
    Endpoint.objects.update(created_at=created_at)
    AuditEntry.objects.all().delete()
    return endpoints


def _name_rows(endpoints):
    """Return the public ID of one row of each kind, and its primary key with the suffix `_pk`."""
    delivery = Delivery.objects.filter(endpoint=endpoints["acme"], state="exhausted").latest("pk")
    named = {
        "acme": endpoints["acme"],
        "small": endpoints["small"],
        "platform": endpoints[None],
        "delivery": delivery,
        "event": delivery.event,
        "attempt": Attempt.objects.get(delivery=delivery),
        "test_attempt": rows.attempt_at(endpoints["acme"], timezone.now()),
        "audit": AuditEntry.objects.latest("pk"),
        "job": rows.job(endpoints["acme"], state="succeeded", created_at=timezone.now()),
    }
    public_ids = {name: row.public_id for name, row in named.items()}
    return public_ids | {f"{name}_pk": row.pk for name, row in named.items()}


def _name_times(now):
    ages = {
        "hour_ago": timedelta(hours=1),
        "month_ago": timedelta(days=29, hours=12),
        "start": timedelta(days=10),
        "end": timedelta(days=10, hours=-2),
        "first_day": timedelta(days=31),
    }
    return {name: f"{now - age:%Y-%m-%dT%H:%M:%SZ}" for name, age in ages.items()}
