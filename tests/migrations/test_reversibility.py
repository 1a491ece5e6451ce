"""Migrations apply and reverse with existing rows, concurrent writers and interrupted index builds."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest
from django.db import OperationalError, connections

from tests.migrations.rows import ROWS, VENDORS, insert, without_defaults
from tests.support.databases import ALIAS, Database, migrations
from tests.support.sources import ROOT
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.migrations import _concurrently

BEFORE_INDEXES, INDEXES = "0003_policies_and_recovery", "0004_indexes_without_locks"
FIRST_RELEASE = "0007_test_events"


@pytest.fixture(params=VENDORS)
def database(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def test_every_migration_can_be_reversed_and_reapplied(database: Database):
    names = migrations()
    after = database.walk(names[-1])
    assert list(after) == names
    assert len(after[names[-1]]) > len(after[names[0]]) > 10
    undone = database.walk(None)
    assert list(undone) == names[::-1]
    for name, before in zip(names, [{}, *after.values()], strict=False):
        assert without_defaults(undone[name]) == without_defaults(before), name
    database.migrate()
    assert database.schema() == after[names[-1]]


def test_rows_survive_and_new_columns_need_no_value(database: Database):
    database.migrate(migrations()[0])
    for table in ROWS:
        database.run(insert(table, 1))
    database.migrate()
    for table in ROWS:
        database.run(insert(table, 2))
    orderings = database.run("SELECT ordering FROM webhooks_app_endpoint")
    assert orderings == [("none",)] * 2
    deliveries = database.run("SELECT lane, started_at FROM webhooks_app_delivery")
    assert deliveries == [(None, None)] * 2
    database.migrate(migrations()[0])
    assert all(database.run(f"SELECT count(*) FROM {table}") == [(2,)] for table in ROWS)


AUDITED = """INSERT INTO webhooks_app_auditentry (id, public_id, action, actor_kind, actor_id, target_type,
target_id, tenant_id, request_id, details, created_at)
VALUES ({n}, 'aud_{n}', 'webhook.{action}', '{kind}', '{actor}', 'webhook', 'whk_{of}', 'acme', '',
'{details}', '2026-01-01 00:00:00+00')"""
KEYS = """INSERT INTO webhooks_app_apikey (id, public_id, name, sha256, scope, scope_id, environment,
permissions, created_at) VALUES
(1, 'key_p', '', 'a', 'partner', 'umbrella', 'live', '[]', '2026-01-01 00:00:00+00'),
(2, 'key_t', '', 'b', 'tenant', 'acme', 'live', '[]', '2026-01-01 00:00:00+00')"""
MOVED, HEADERS, OTHER = '{"fields": [], "host": {}}', '{"fields": ["headers"]}', '{"fields": ["events"]}'


def test_chosen_by_partner_is_backfilled_from_the_audit_log(database: Database):
    this = "0009_partners_and_digests"
    database.migrate(migrations()[migrations().index(this) - 1])
    histories: dict[int, list[tuple[str, str, str, str]]] = {
        1: [("registered", "key", "key_p", "{}"), ("updated", "key", "key_t", OTHER)],
        2: [("registered", "key", "key_p", "{}"), ("updated", "key", "key_t", MOVED)],
        3: [("registered", "key", "key_t", "{}"), ("updated", "key", "key_p", HEADERS)],
        4: [("registered", "key", "key_t", "{}"), ("updated", "key", "key_p", OTHER)],
        5: [("registered", "staff", "key_p", "{}")],
        6: [],
    }
    database.run(KEYS)
    number = 0
    for n, history in histories.items():
        database.run(insert("webhooks_app_endpoint", n))
        for action, kind, actor, details in history:
            number += 1
            values = {"action": action, "kind": kind, "actor": actor, "details": details}
            database.run(AUDITED.format(n=number, of=n, **values))
    database.run("UPDATE webhooks_app_endpoint SET tenant_id = 'acme'")
    for _ in range(2):
        database.migrate(this)
        found = database.run("SELECT id, chosen_by_partner FROM webhooks_app_endpoint ORDER BY id")
        assert found == [(1, "umbrella"), (2, None), (3, "umbrella"), (4, None), (5, None), (6, None)]
        # Simulate an interrupted run, which does not record the migration as applied.
        database.run("UPDATE webhooks_app_endpoint SET chosen_by_partner = NULL")
        database.run(f"DELETE FROM django_migrations WHERE name = '{this}'")


@contextmanager
def writing(database: Database, table: str) -> Iterator[None]:
    """A caller's transaction that wrote to a table and has not ended."""
    with psycopg.connect(database.url) as session:
        session.execute(insert(table, 7) if table in ROWS else f"LOCK TABLE {table} IN ROW EXCLUSIVE MODE")
        yield
        session.rollback()


def unusable(database: Database) -> int:
    return int(database.run("SELECT count(*) FROM pg_index WHERE NOT indisvalid")[0][0])


@pytest.mark.pg
@pytest.mark.parametrize(
    "table", [pytest.param("webhooks_app_endpointstate", marks=pytest.mark.chaos), "webhooks_app_outboxentry"]
)
@pytest.mark.parametrize(("start", "target"), [(BEFORE_INDEXES, INDEXES), (INDEXES, BEFORE_INDEXES)])
def test_rerun_repairs_an_interrupted_index_build(start: str, target: str, table: str, postgres: Database):
    postgres.migrate(target)
    wanted = postgres.schema()
    postgres.migrate(start)
    with writing(postgres, table):
        postgres.run("SET statement_timeout = '300ms'")
        with pytest.raises(OperationalError):
            postgres.migrate(target)
        postgres.run("SET statement_timeout = 0")
    left = unusable(postgres)
    postgres.migrate(target)
    assert unusable(postgres) == 0
    assert postgres.schema() == wanted
    # Reversing builds an index on only one of the tables, and drops the other's.
    assert left or target == BEFORE_INDEXES


def test_table_creation_is_atomic(database: Database, monkeypatch: pytest.MonkeyPatch):
    """Foreign keys and their indexes must be created with the table, because a rerun skips them."""
    names = migrations()
    this = names.index("0023_topics")
    database.migrate(names[this])
    wanted = database.schema()
    database.migrate(names[this - 1])
    with monkeypatch.context() as interrupted:
        interrupted.setattr(_concurrently, "_build", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            database.migrate(names[this])
    database.migrate(names[this])
    assert database.schema() == wanted


WAITS = """SELECT 1 FROM pg_stat_activity WHERE query LIKE '%INDEX CONCURRENTLY%'
AND datname = current_database() AND wait_event_type = 'Lock' AND pid <> pg_backend_pid()"""


@pytest.mark.pg
@pytest.mark.parametrize(("start", "target"), [(BEFORE_INDEXES, INDEXES), (INDEXES, BEFORE_INDEXES)])
def test_events_are_written_while_an_index_is_built(start: str, target: str, postgres: Database):
    """A nonconcurrent index build would wait for open transactions and block all later ones."""
    postgres.migrate(start)
    done: list[bool] = []

    def build() -> None:
        try:
            postgres.migrate(target)
            done.append(True)
        finally:
            connections[ALIAS].close()

    builder = threading.Thread(target=build, daemon=True)
    with writing(postgres, "webhooks_app_outboxentry"):
        builder.start()
        wait_for(lambda: postgres.run(WAITS))
        with psycopg.connect(postgres.url, autocommit=True) as session:
            session.execute("SET lock_timeout = '500ms'")
            session.execute(insert("webhooks_app_outboxentry", 8))
        assert not done
    builder.join(TIMEOUT_SECONDS)
    assert done
    assert unusable(postgres) == 0


ALTERS = """SELECT 1 FROM pg_stat_activity WHERE query LIKE 'ALTER TABLE%' AND datname = current_database()
AND wait_event_type = 'Lock' AND pid <> pg_backend_pid()"""


@pytest.mark.pg
@pytest.mark.parametrize("table", ["webhooks_app_outboxentry", "webhooks_app_endpoint"])
def test_migration_waiting_for_a_long_transaction_does_not_block_others(table: str, postgres: Database):
    """Adding a column needs an exclusive lock, and other sessions queue behind the request for it."""
    postgres.migrate(FIRST_RELEASE)
    done: list[bool] = []

    def upgrade() -> None:
        try:
            postgres.migrate()
            done.append(True)
        finally:
            connections[ALIAS].close()

    upgrader = threading.Thread(target=upgrade, daemon=True)
    with writing(postgres, table):
        upgrader.start()
        wait_for(lambda: postgres.run(ALTERS))
        with psycopg.connect(postgres.url, autocommit=True) as session:
            session.execute("SET lock_timeout = '10s'")
            session.execute(insert(table, 8))
        assert not done
    upgrader.join(TIMEOUT_SECONDS)
    assert done


def test_migrations_lock_one_table_at_a_time_and_can_resume(database: Database):
    """Workers lock tables in a different order, and a migration can be interrupted at any point."""
    names = migrations()
    database.migrate(FIRST_RELEASE)
    for name in names[names.index(FIRST_RELEASE) + 1 :]:
        migration = import_module(f"webhooks_app.migrations.{name}").Migration
        assert not (migration.atomic and migration.operations), name
        database.migrate(name)
        database.run(f"DELETE FROM django_migrations WHERE app = 'webhooks_app' AND name = '{name}'")
        database.migrate(name)


BARE = """
import os, sys
sys.modules["psycopg"] = sys.modules["psycopg2"] = None
import django
django.setup()
from django.core.management import call_command
call_command("migrate", verbosity=0)
os.environ["WEBHOOKS_DISCARD_ON_ROLLBACK"] = "1"
call_command("migrate", "webhooks_app", "0001", verbosity=0)
call_command("showmigrations", "webhooks_app", "--plan")
"""


def test_migrations_import_without_a_postgresql_driver():
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", BARE],
        cwd=ROOT,
        env={"DJANGO_SETTINGS_MODULE": "tests.settings", "TEST_DATABASE_URL": "", "PATH": ""},
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("[X]") == 1
