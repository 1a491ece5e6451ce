"""Erased payloads do not survive in PostgreSQL's planner statistics."""

import psycopg
import pytest

from tests.migrations.rows import AT, ATTEMPT
from tests.support.databases import Database, migrations

pytestmark = pytest.mark.pg

CANARY = "very-personal"
ENTRIES = """INSERT INTO webhooks_app_outboxentry (event_id, type, environment, body, occurred_at, failures)
SELECT 'evt_' || n, 'order.paid', 'live', %s, now(), 0 FROM generate_series(1, 300) n"""
SAMPLES = "SELECT tablename, attname FROM pg_stats WHERE most_common_vals::text LIKE %s ORDER BY 1, 2"
FILES = "SELECT relname, relfilenode FROM pg_class WHERE relname LIKE 'webhooks_app_%%' ORDER BY 1"
THIS = "0010_no_samples_of_payloads"


def fill(database: Database) -> None:
    """Store a payload and responses that echo it, then analyze the tables."""
    database.run(ENTRIES, [CANARY.encode()])
    for n in range(1, 31):
        database.run(ATTEMPT, [f"{n:032x}", n, CANARY.encode(), CANARY.encode(), AT])
    database.run("ANALYZE")


def samples(database: Database) -> list[tuple[str, str]]:
    return database.run(SAMPLES, [f"%{CANARY.encode().hex()}%"])


ALL = [
    ("webhooks_app_attempt", "body_sha256"),
    ("webhooks_app_attempt", "reply_body"),
    ("webhooks_app_outboxentry", "body"),
]


def test_samples_are_removed_without_rewriting_tables(postgres: Database):
    postgres.migrate(migrations()[migrations().index(THIS) - 1])
    fill(postgres)
    assert samples(postgres) == ALL
    before = postgres.run(FILES)
    postgres.migrate(THIS)
    assert samples(postgres) == []
    assert postgres.run(FILES) == before
    postgres.run("ANALYZE")
    assert samples(postgres) == []


def test_busy_tables_are_not_waited_for(postgres: Database):
    """A dump can run for hours, and other sessions would queue behind a migration that waits for it."""
    postgres.migrate(migrations()[migrations().index(THIS) - 1])
    fill(postgres)
    with psycopg.connect(postgres.url) as dump:
        dump.execute("SELECT 1 FROM webhooks_app_outboxentry LIMIT 1")
        postgres.migrate(THIS)
    assert samples(postgres) == [("webhooks_app_outboxentry", "body")]
