"""The app's timeouts and commit mode do not leak into a transaction of the project."""

from contextlib import suppress

import pytest
from django.db import connection

from webhooks_app.db.transactions import run_transaction, statement_timeout

pytestmark = [pytest.mark.pg, pytest.mark.django_db]


def session_settings() -> dict[str, str]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT name, setting FROM pg_settings")
        return dict(cursor.fetchall())


@pytest.fixture
def before() -> dict[str, str]:
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL statement_timeout = '7min'; SET LOCAL synchronous_commit = on")
    return session_settings()


def test_run_transaction_restores_the_settings(before: dict[str, str]):
    inside = run_transaction("default", lambda tx: session_settings(), durable=False)
    assert (inside["statement_timeout"], inside["synchronous_commit"]) == ("30000", "off")
    assert session_settings() == before


@pytest.mark.parametrize("fails", [False, True])
def test_stopped_after_restores_the_timeout(before: dict[str, str], fails: bool):
    with suppress(KeyError), statement_timeout("default", 20):
        assert session_settings()["statement_timeout"] == "20000"
        if fails:
            raise KeyError
    assert session_settings() == before
