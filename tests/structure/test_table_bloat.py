"""Rows that tests roll back do not bloat the tables."""

from collections.abc import Callable

import pytest
from django.db import connection, transaction

from tests.support.plugins.table_bloat import MAX_TABLE_BYTES, empty_tables
from webhooks_app.models import Tenant

# The hook looks at every database that an earlier test has left a connection to.
pytestmark = [pytest.mark.django_db(transaction=True, databases="__all__"), pytest.mark.pg]


def roll_back(count: int) -> None:
    """Insert rows and roll them back."""
    with transaction.atomic():
        Tenant.objects.bulk_create(Tenant(id=f"{n}{'x' * 50}") for n in range(count))
        transaction.set_rollback(True)


def size() -> int:
    """Return the table's size in bytes."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_relation_size('webhooks_app_tenant')")
        return int(cursor.fetchone()[0])


def test_bloated_table_is_truncated():
    roll_back(5_000)
    assert size() > MAX_TABLE_BYTES
    empty_tables(connection, MAX_TABLE_BYTES)
    assert size() == 0


def test_small_table_is_not_truncated():
    roll_back(10)
    before = size()
    empty_tables(connection, MAX_TABLE_BYTES)
    assert 0 < size() == before


def test_plan_tests_start_without_dead_rows(request: pytest.FixtureRequest):
    roll_back(10)
    request.getfixturevalue("truncated_tables")
    assert size() == 0


def test_cleanup_runs_after_every_test(pytestconfig: pytest.Config, request: pytest.FixtureRequest):
    plugin = pytestconfig.pluginmanager.get_plugin("tests.support.plugins.table_bloat")
    hook: Callable[[pytest.Item], object] = plugin.pytest_runtest_teardown
    roll_back(5_000)
    for _ in hook(request.node):
        pass
    assert size() == 0
