"""Generates a large history of orders quickly, for benchmarks that only read."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from django.db import connection

from bench import filling

# Each order is one event, with deliveries to two endpoints and two attempts for each delivery.
DELIVERIES_PER_ORDER, ATTEMPTS_PER_ORDER = 2, 4
START, INTERVAL = datetime(2026, 1, 1, tzinfo=UTC), timedelta(seconds=1)
_TABLES = ("webhooks_app_attempt", "webhooks_app_delivery", "webhooks_app_event")

# The events alternate between two tenants, which use the same order numbers.
_EVENTS = """INSERT INTO webhooks_app_event (id, public_id, type, tenant_id, subject, owner_kind, owner_id,
environment, occurred_at, recorded_at, fanned_out_at, fan_out_cursor)
SELECT n, 'evt_old' || n, CASE WHEN n % 10 < 2 THEN 'order.sent' ELSE 'order.paid' END,
CASE WHEN n % 2 = 0 THEN '{tenant}' ELSE 'other' END, 'Order ' || n / 2 || '7', 'cart', 'C-' || n / 2 || '9',
'live', {time}, {time}, {time}, 0 FROM (SELECT generate_series(1, {orders}) AS n) AS numbers"""

_DELIVERIES = """INSERT INTO webhooks_app_delivery (id, endpoint_id, event_id, state, priority, attempts,
step, deferrals, lapses, position, occurred_at, last_error, first_delivered_at, created_at, finished_at)
SELECT d, {endpoint} + d % 4, n, 'delivered', 0, 2, 0, 0, 0, 0, {time}, '', {time}, {time}, {time}
FROM (SELECT d, d / 2 AS n FROM (SELECT generate_series(2, {orders} * 2 + 1) AS d) AS s) AS numbers"""

_ATTEMPTS = """INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number,
trigger, status, error, detail, http_status, duration_ms, url, signature, reply_headers, reply_body,
created_at)
SELECT lpad(to_hex(a), 32, '0')::uuid, a / 2, {endpoint} + a / 2 % 4, 'evt_old' || n, 'order.paid', a % 2 + 1,
'schedule', 'succeeded', '', '', 200, 3, '', '', '[]', '', {time}
FROM (SELECT a, a / 4 AS n FROM (SELECT generate_series(4, {orders} * 4 + 3) AS a) AS s) AS numbers"""


def fill(tenant: str, url: str, orders: int) -> None:
    """Insert the orders, half of them for `tenant`. The tables are unlogged and are indexed afterwards."""
    endpoint, *_ = filling.add_endpoints([(owner, url) for owner in (tenant, tenant, "other", "other")])
    time = f"to_timestamp({START.timestamp()}::float8 + n * {INTERVAL.total_seconds()}::float8)"
    indexes = [definition for table in _TABLES for definition in _drop_indexes(table)]
    values = {"tenant": tenant, "endpoint": endpoint, "orders": orders, "time": time}
    _run_concurrently(f"ALTER TABLE {table} SET UNLOGGED" for table in _TABLES)
    _run_concurrently(statement.format(**values) for statement in (_ATTEMPTS, _DELIVERIES, _EVENTS))
    _run_concurrently(indexes)
    _run_concurrently(["VACUUM ANALYZE"])


def _drop_indexes(table: str) -> list[str]:
    """Drop a table's indexes and return the statements that create them."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT indexname, indexdef FROM pg_indexes WHERE tablename = %s", [table])
        definitions = dict(cursor.fetchall())
        for name in definitions:
            cursor.execute(
                f"ALTER TABLE {table} DROP CONSTRAINT IF EXISTS {name}; DROP INDEX IF EXISTS {name}"
            )
    return list(definitions.values())


def _run_concurrently(statements: Iterable[str]) -> None:
    def execute(statement: str) -> None:
        with connection.cursor() as cursor:
            cursor.execute("SET maintenance_work_mem = '512MB'")
            cursor.execute(statement)
        connection.close()

    with ThreadPoolExecutor(len(_TABLES)) as pool:
        list(pool.map(execute, statements))
