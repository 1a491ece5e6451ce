"""Generates a long history of many tenants quickly, by building the indexes after the rows.

Each event has an outbox entry, a delivery and an attempt. A tenth of the events belong to the largest tenant.
One delivery in 500 has failed, and one event in 10,007 is backdated by an hour.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final

from django.db import connection
from django.db.backends.utils import CursorWrapper
from django.utils import timezone

from bench import filling, sample
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, OutboxEntry

SPAN: Final = timedelta(days=35)
LARGEST_TENANT: Final = "tenant"
RARE_TYPE: Final = "order.cancelled"
# The keys of an installation that has had ten events per second for a year.
FIRST_KEY: Final = 315_000_000

_ROWS = f"""FROM (SELECT {FIRST_KEY} + n AS id, 'evt_' || lpad(n::text, 26, '0') AS public_id,
    CASE WHEN mod(n, 7) = 0 THEN '{RARE_TYPE}' ELSE '{sample.TYPE}' END AS type,
    CASE WHEN mod(n, 10) = 0 THEN 0 ELSE 1 + mod(n, %(tenants)s - 1) END AS tenant_number,
    'customer-' || mod(n / 10, 1000) AS subject, mod(n / 10, 500) = 7 AS has_failed, at,
    CASE WHEN mod(n, 10007) = 3 THEN at - interval '1 hour' ELSE at END AS occurred_at
    FROM (SELECT n, %(start)s + n * %(step)s AS at
        FROM (SELECT generate_series(1, %(events)s) AS n) AS numbers OFFSET 0) AS times) AS generated"""
_TENANT = f"CASE tenant_number WHEN 0 THEN '{LARGEST_TENANT}' ELSE 'tenant-' || tenant_number END"
_ERROR = "CASE WHEN has_failed THEN 'status_5xx' ELSE '' END"
# The tables that take longest come first.
_INSERTS: Final = {
    Event._meta.db_table: f"""(id, public_id, type, tenant_id, subject, environment, occurred_at, recorded_at,
        outbox_alias, outbox_id, fanned_out_at, fan_out_cursor)
        SELECT id, public_id, type, {_TENANT}, subject, 'live', occurred_at, at, 'default', id, at, 0""",
    OutboxEntry._meta.db_table: f"""(id, event_id, type, tenant_id, subject, environment, body, occurred_at,
        recorded_at, dispatched_at, failures, transaction_id)
        SELECT id, public_id, type, {_TENANT}, subject, 'live', '{{"data":{{}}}}', occurred_at, at, at, 0,
        NULL""",
    # An attempt's ID begins with its time in milliseconds.
    Attempt._meta.db_table: f"""(id, delivery_id, endpoint_id, event_id, event_type, number, trigger, status,
        error, detail, http_status, duration_ms, url, signature, reply_headers, reply_body, created_at)
        SELECT encode(int8send((date_part('epoch', at) * 1000)::bigint << 16) || int8send(id), 'hex')::uuid,
        id, %(first_endpoint)s + tenant_number, public_id, type, 1, 'schedule',
        CASE WHEN has_failed THEN 'failed' ELSE 'succeeded' END, {_ERROR}, '',
        CASE WHEN has_failed THEN 500 ELSE 200 END, 3, '', '', '[]', '', at""",
    Delivery._meta.db_table: f"""(id, endpoint_id, event_id, state, priority, attempts, step, deferrals,
        lapses, position, occurred_at, last_error, first_delivered_at, created_at, finished_at)
        SELECT id, %(first_endpoint)s + tenant_number, id,
        CASE WHEN has_failed THEN 'exhausted' ELSE 'delivered' END, 0, 1, 0, 0, 0, id, occurred_at, {_ERROR},
        CASE WHEN NOT has_failed THEN at END, at, at""",
}
# Each of these queries returns statements that drop objects, with those that create them again.
_FOREIGN_KEYS = """SELECT format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname),
format('ALTER TABLE %%s ADD CONSTRAINT %%I %%s NOT VALID', conrelid::regclass, conname,
    pg_get_constraintdef(oid))
FROM pg_constraint WHERE contype = 'f' AND ARRAY[conrelid, confrelid]::regclass[] && %s::regclass[]"""
_INDEXES = """SELECT CASE WHEN c.oid IS NULL THEN format('DROP INDEX %%s', indexrelid::regclass)
    ELSE format('ALTER TABLE %%s DROP CONSTRAINT %%I', indrelid::regclass, conname) END,
CASE WHEN c.oid IS NULL THEN pg_get_indexdef(indexrelid) ELSE format(
    'ALTER TABLE %%s ADD CONSTRAINT %%I %%s', indrelid::regclass, conname, pg_get_constraintdef(c.oid)) END
FROM pg_index LEFT JOIN pg_constraint c ON conindid = indexrelid WHERE indrelid = %s::regclass"""


@dataclass(frozen=True, slots=True)
class History:
    """The number of generated events, and the time of the last one."""

    events: int
    end: datetime

    def find_key(self, time: datetime) -> int:
        """Return the primary key of the event and the delivery that were recorded at about this time."""
        return FIRST_KEY + int(self.events * (1 - (self.end - time) / SPAN))


def fill(events: int, tenants: int, url: str) -> History:
    """Insert the history of tenants that each have one endpoint with this URL."""
    end = timezone.now()
    names = [LARGEST_TENANT, *(f"tenant-{number}" for number in range(1, tenants))]
    endpoint_ids = filling.add_endpoints([(name, url) for name in names])
    Endpoint.objects.update(created_at=end - SPAN - timedelta(days=1))
    params = {
        "events": events,
        "tenants": tenants,
        "first_endpoint": endpoint_ids[0],
        "start": end - SPAN,
        "step": SPAN / events,
    }
    with connection.cursor() as cursor:
        foreign_keys = _drop(cursor, _FOREIGN_KEYS, list(_INSERTS))
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda table: _fill_table(table, params), _INSERTS))
        for statement in foreign_keys:
            cursor.execute(statement)
        for model in (OutboxEntry, Event, Delivery):
            sequence = f"pg_get_serial_sequence('{model._meta.db_table}', 'id')"
            cursor.execute(f"SELECT setval({sequence}, {FIRST_KEY + events})")
    filling.analyze()
    return History(events, end)


def _drop(cursor: CursorWrapper, query: str, argument: str | list[str]) -> list[str]:
    """Drop the objects that a query finds, and return the statements that create them again."""
    cursor.execute(query, [argument])
    statements = cursor.fetchall()
    for drop, _ in statements:
        cursor.execute(drop)
    return [create for _, create in statements]


def _fill_table(table: str, params: dict[str, Any]) -> None:
    try:
        with connection.cursor() as cursor:
            cursor.execute("SET maintenance_work_mem = '1GB'; SET synchronous_commit = off")
            indexes = _drop(cursor, _INDEXES, table)
            cursor.execute(f"INSERT INTO {table} {_INSERTS[table]} {_ROWS}", params)
            # This comes first, because it makes the scans for the indexes faster.
            cursor.execute(f"VACUUM (FREEZE) {table}")
            for statement in indexes:
                cursor.execute(statement)
    finally:
        connection.close()
