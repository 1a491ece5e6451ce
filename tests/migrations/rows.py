"""Rows for the tables of earlier migrations."""

import re
from typing import Any

import pytest

VENDORS = [pytest.param("postgres", marks=pytest.mark.pg), "sqlite"]
# These rows have only the columns of the first migration.
ROWS = {
    "webhooks_app_endpoint": """(id, public_id, kind, url, method, description, events, policy,
        policy_overrides, headers, max_in_flight, environment, revision, created_at, updated_at)
        VALUES ({n}, 'whk_{n}', 'https', 'https://x', 'POST', '', '[]', 'standard', '{{}}', '[]', 100,
        'live', 1, '{at}', '{at}')""",
    "webhooks_app_outboxentry": """(id, event_id, type, environment, body, occurred_at, failures)
        VALUES ({n}, 'evt_{n}', 'order.paid', 'live', '{{}}', '{at}', 0)""",
    "webhooks_app_event": """(id, public_id, type, environment, occurred_at, recorded_at, fan_out_cursor)
        VALUES ({n}, 'evt_{n}', 'order.paid', 'live', '{at}', '{at}', 0)""",
    "webhooks_app_delivery": """(id, endpoint_id, event_id, state, priority, attempts, step, deferrals,
        lapses, position, last_error, occurred_at, created_at)
        VALUES ({n}, {n}, {n}, 'pending', 0, 0, 0, 0, 0, 1, '', '{at}', '{at}')""",
}


def insert(table: str, n: int) -> str:
    return f"INSERT INTO {table} {ROWS[table].format(n=n, at='2026-01-01 00:00:00+00')}"


# The names of limited and unlimited text types in PostgreSQL and SQLite.
TEXTS = re.compile(r"25|1043|text|varchar.*", re.IGNORECASE)


def without_defaults(schema: dict[str, Any]) -> dict[str, Any]:
    """Return the schema without defaults and text lengths, which reversing may leave in place."""

    def kept(name: str, kind: str, null: bool, _: object) -> tuple[Any, ...]:
        return name, "text" if TEXTS.fullmatch(kind) else kind, null

    return {table: ([kept(*each) for each in columns], rest) for table, (columns, rest) in schema.items()}


AT = "2026-01-01 00:00:00+00"
ATTEMPT = """INSERT INTO webhooks_app_attempt (id, delivery_id, endpoint_id, event_id, event_type, number,
trigger, status, error, detail, duration_ms, url, body_sha256, signature, reply_headers, reply_body,
created_at)
VALUES (%s, %s, 1, 'evt', 'order.paid', 1, 'schedule', 'failed', '', '', 1, '', %s, 'v1,x', '[]', %s, %s)"""
