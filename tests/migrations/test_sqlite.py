"""SQLite rebuilds a table to change it. Migrations can still be interrupted, and keep concurrent writes."""

import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

import pytest
from django.db import connections
from django.db.migrations import Migration
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.transaction import TransactionManagementError

from tests.support.databases import ALIAS, APP, SQUASHED, Database, migrations

from .rows import AT, ROWS, insert

WRITES = ("ALTER", "CREATE", "DELETE", "DROP", "INSERT", "UPDATE")
KEY = f"""INSERT INTO webhooks_app_apikey (public_id, name, sha256, scope, environment, permissions,
created_at) VALUES ('key_1', '', 'a', 'platform', 'live', '[]', '{AT}')"""
STATE = """INSERT INTO webhooks_app_endpointstate (endpoint_id, enabled, "window", consecutive_failures,
generation) VALUES (1, 1, 4, 0, 1)"""


def run_with_interruptions(database: Database, migration: Migration, state: ProjectState) -> None:
    """Apply or reverse a migration. Interrupt it before each write that is new, and run it again."""
    was_applied = migration.name in database.list_applied()
    seen = set[str]()

    def interrupt(execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        assert "new__" not in sql or database.connection.in_atomic_block, migration.name
        # An atomic migration starts over each time, so one statement of each kind is enough.
        kind = sql[:14] if migration.atomic else sql
        if sql.startswith(WRITES) and kind not in seen:
            seen.add(kind)
            raise KeyboardInterrupt
        return execute(sql, *arguments)

    run_count = 0
    while (migration.name in database.list_applied()) == was_applied:
        assert run_count == len(seen), "A run has failed without an interruption."
        run_count += 1
        executor = MigrationExecutor(database.connection)
        run = executor.unapply_migration if was_applied else executor.apply_migration
        # Django's check of the foreign keys fails if the interruption has broken the transaction.
        with (
            suppress(KeyboardInterrupt, TransactionManagementError),
            database.connection.execute_wrapper(interrupt),
        ):
            run(state.clone(), migration)
        # The process ends, and the next one has a new connection.
        database.connection.close()
        del connections[ALIAS]
    assert seen


@pytest.mark.long
def test_every_migration_can_be_interrupted_in_both_directions(sqlite: Database) -> None:
    names = migrations()
    applied = sqlite.walk(names[-1])
    reversed_schemas = sqlite.walk(None)
    loader = MigrationLoader(None)
    state = ProjectState()
    steps = []
    for name in names:
        migration = loader.disk_migrations[APP, name]
        assert state.apps  # Clones then share the rendered models.
        steps.append((migration, state))
        run_with_interruptions(sqlite, migration, state)
        assert sqlite.schema() == applied[name], name
        state = migration.mutate_state(state)
        if name == names[0]:
            for table in ROWS:
                sqlite.run(insert(table, 1))
    for migration, state in reversed(steps):
        assert all(sqlite.run(f"SELECT id FROM {table}") == [(1,)] for table in ROWS), migration.name
        run_with_interruptions(sqlite, migration, state)
        assert sqlite.schema() == reversed_schemas[migration.name], migration.name


def test_squashed_migration_can_be_interrupted_in_both_directions(sqlite: Database) -> None:
    sqlite.migrate(SQUASHED)
    expected = sqlite.schema()
    sqlite.migrate("zero")
    migration = MigrationLoader(None).disk_migrations[APP, SQUASHED]
    run_with_interruptions(sqlite, migration, ProjectState())
    assert sqlite.schema() == expected
    run_with_interruptions(sqlite, migration, ProjectState())
    assert (sqlite.schema(), sqlite.list_applied()) == ({}, set())


@pytest.mark.parametrize("mode", ["wal", "delete"])
def test_concurrent_writes_are_kept(sqlite: Database, mode: str) -> None:
    """Another process writes before every statement of an upgrade and a rollback, unless it has to wait."""
    sqlite.run(f"PRAGMA journal_mode={mode}")
    sqlite.migrate()
    for statement in (KEY, insert("webhooks_app_endpoint", 1), STATE):
        sqlite.run(statement)
    write_count = 0

    def write(other: sqlite3.Connection, execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        nonlocal write_count
        if sql.startswith(WRITES):
            try:
                with other:
                    other.execute("UPDATE webhooks_app_apikey SET name = name || 'x'")
                    other.execute("UPDATE webhooks_app_endpointstate SET delivered = delivered + 1")
                write_count += 1
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise
        return execute(sql, *arguments)

    with closing(sqlite3.connect(sqlite.connection.settings_dict["NAME"], timeout=0)) as other:
        other.execute("PRAGMA synchronous=OFF")
        with sqlite.connection.execute_wrapper(partial(write, other)):
            sqlite.migrate("0057")
            sqlite.migrate()
    assert write_count > 10
    assert sqlite.run("SELECT length(name) FROM webhooks_app_apikey") == [(write_count,)]
    assert sqlite.run("SELECT delivered FROM webhooks_app_endpointstate") == [(write_count,)]
