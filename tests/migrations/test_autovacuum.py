"""Autovacuum gives way to a migration, as it does to a plain ALTER TABLE."""

from types import SimpleNamespace

import psycopg
import pytest

from tests.support.databases import reached
from tests.support.waiting import wait_for
from webhooks_app.migrations import _concurrently

from .rows import insert

pytestmark = [pytest.mark.pg, pytest.mark.once]

# With these options, autovacuum pauses after every page, and needs many minutes for a small table.
SLOW = "autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1, fillfactor = 10"


@pytest.fixture
def database(own_postgres, django_db_blocker):
    own_postgres.sql("ALTER SYSTEM SET autovacuum_naptime = 1")
    own_postgres.sql("SELECT pg_reload_conf()")
    with django_db_blocker.unblock(), reached(own_postgres.url) as database:
        yield database


def create_dead_rows(database, table):
    database.run(f"ALTER TABLE {table} SET ({SLOW})")
    pair = f"{insert(table, 1)}; DELETE FROM {table};"
    database.run(f"DO $$ BEGIN FOR i IN 1..3000 LOOP {pair} END LOOP; END $$")
    database.connection.close()  # A session reports its statistics when it ends.


def wait_for_autovacuum(database, table):
    wait_for(
        lambda: database.run("SELECT 1 FROM pg_stat_progress_vacuum WHERE relid = %s::regclass", [table])
    )


def test_migrations_do_not_wait_for_autovacuum_to_finish(database, monkeypatch):
    pauses = []

    def count_pause(seconds):
        pauses.append(seconds)
        assert len(pauses) < 10, "The migration does not get its lock."

    monkeypatch.setattr(_concurrently, "time", SimpleNamespace(sleep=count_pause))
    database.migrate("0046")
    table = "webhooks_app_outboxentry"
    create_dead_rows(database, table)
    for target, has_column in (("0047", True), ("0046", False)):
        wait_for_autovacuum(database, table)
        database.migrate(target)
        columns, _ = database.schema()[table]
        assert any(name == "row_key" for name, *_ in columns) == has_column


def test_wait_for_maintenance_outlasts_the_statement_timeout_and_holds_no_snapshot(database, monkeypatch):
    """REINDEX CONCURRENTLY waits for older snapshots, so a snapshot would cause a deadlock."""
    database.migrate("0048")
    database.run("SET statement_timeout = '1900ms'")
    database.run("SET default_transaction_isolation = 'repeatable read'")
    [(pid,)] = database.run("SELECT pg_backend_pid()")
    snapshots = []

    def record_snapshot(execute, sql, *arguments):
        if sql.startswith("LOCK TABLE"):
            observer.execute("SELECT backend_xmin FROM pg_stat_activity WHERE pid = %s", [pid])
            snapshots.extend(observer.fetchone())
        return execute(sql, *arguments)

    with (
        psycopg.connect(database.url) as maintenance,
        psycopg.connect(database.url, autocommit=True) as session,
        session.cursor() as observer,
        database.connection.execute_wrapper(record_snapshot),
    ):
        maintenance.execute("LOCK TABLE webhooks_app_attempt IN SHARE UPDATE EXCLUSIVE MODE")
        monkeypatch.setattr(_concurrently, "time", SimpleNamespace(sleep=lambda _: maintenance.rollback()))
        database.migrate("0049")
    assert set(snapshots) == {None}
