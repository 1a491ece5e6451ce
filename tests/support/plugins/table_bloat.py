"""Truncate the tables that committing tests have used, or that rolled-back tests have bloated.

PostgreSQL keeps dead rows until a vacuum. They would slow down later tests and change their query plans.
"""

from collections.abc import Iterator

import pytest
from django.db import connection, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from pytest_django.plugin import blocking_manager_key

MAX_TABLE_BYTES = 256 * 1024  # Smaller tables are faster to scan than to truncate.
_TABLES = """
SELECT quote_ident(relname), pg_relation_size(oid) FROM pg_class
WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace AND relname LIKE 'webhooks\\_app\\_%'
"""
# The tables that have been written to or analyzed since they were last truncated.
_USED_TABLES = """
SELECT relname FROM pg_class WHERE relname = ANY(%s) AND (pg_relation_size(oid) > 0 OR reltuples >= 0)
"""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Check the table sizes after a database test's transaction has ended."""
    yield
    if item.get_closest_marker("django_db") or "db" in getattr(item, "fixturenames", ()):
        with item.config.stash[blocking_manager_key].unblock():
            for each in connections.all(initialized_only=True):
                if each.vendor == "postgresql" and each.connection is not None:
                    empty_tables(each, MAX_TABLE_BYTES)


@pytest.fixture(scope="session", autouse=True)
def _flush_only_used_tables() -> Iterator[None]:
    """Make Django's flush after a test skip the unused tables, because truncating creates new files."""
    if connection.vendor != "postgresql":
        yield
        return
    operations = type(connection.ops)
    sql_flush = operations.sql_flush

    def flush_used(ops, style, tables, *, reset_sequences=False, allow_cascade=False):
        if not reset_sequences:
            with ops.connection.cursor() as cursor:
                cursor.execute(_USED_TABLES, [list(tables)])
                tables = [name for (name,) in cursor.fetchall()]
            allow_cascade = True  # An unused table can refer to a used one.
        return sql_flush(ops, style, tables, reset_sequences=reset_sequences, allow_cascade=allow_cascade)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(operations, "sql_flush", flush_used)
        yield


@pytest.fixture
def truncated_tables(db: None) -> None:
    """Prevent rows and statistics from earlier tests from affecting this test's query plans."""
    if connection.vendor == "postgresql":
        empty_tables(connection, 0)


def empty_tables(database: BaseDatabaseWrapper, max_bytes: int) -> None:
    """Empty all of the app's tables if one of them takes more than `max_bytes` bytes."""
    with database.cursor() as cursor:
        cursor.execute(_TABLES)
        sizes = dict(cursor.fetchall())
        if max(sizes.values()) > max_bytes:
            cursor.execute(f"TRUNCATE {', '.join(sizes)}")
