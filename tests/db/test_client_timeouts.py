"""The settings that release a dead worker's locks. `tests/network` checks their effect."""

import logging

import pytest
from django.db import DatabaseError, connections, transaction

from scripts.services import Postgres
from tests.support.databases import ALIAS, reached
from tests.support.plugins.servers import private
from webhooks_app.db import transactions
from webhooks_app.db.transactions import atomic_with_client_timeouts, run_transaction

pytestmark = [pytest.mark.pg, pytest.mark.slow]


@pytest.fixture(scope="module")
def server():
    """A server that logs all statements, and has a timeout of its own."""
    settings = {"log_statement": "all", "tcp_user_timeout": "77000"}
    for postgres in private(lambda: Postgres(durable=False, settings=settings)):
        postgres.sql("CREATE ROLE app LOGIN")
        yield postgres


@pytest.fixture(autouse=True)
def database(server, django_db_blocker, monkeypatch):
    monkeypatch.setattr(transactions, "_tcp_timeout_support", {})
    server.log.write_text("")
    with django_db_blocker.unblock(), reached(server.url, USER="app") as database:
        yield database


def read_timeouts():
    with connections[ALIAS].cursor() as cursor:
        cursor.execute("""
            SELECT current_setting('idle_in_transaction_session_timeout'),
                current_setting('tcp_user_timeout')
        """)
        return cursor.fetchone()


def read_in_transaction():
    return run_transaction(ALIAS, lambda tx: read_timeouts())


def read_in_batch():
    return run_transaction(ALIAS, lambda tx: read_timeouts(), batched=True)


def read_in_atomic_block():
    with atomic_with_client_timeouts(ALIAS):
        return read_timeouts()


each_kind = pytest.mark.parametrize("read", [read_in_transaction, read_in_batch, read_in_atomic_block])


@each_kind
def test_timeouts_last_for_one_transaction(read):
    assert read() == ("10s", "10000")
    assert read_timeouts() == ("0", "77000")


@each_kind
def test_transaction_of_the_project_keeps_its_settings(database, read):
    with transaction.atomic(using=ALIAS):
        database.run("SET LOCAL tcp_user_timeout = 55000")
        assert read()[1] == "55000"
        assert read_timeouts() == ("0", "55000")


@each_kind
@pytest.mark.parametrize("setting", ["unknown_setting", "deadlock_timeout", "checkpoint_timeout"])
def test_rejected_setting_is_tried_once(server, database, monkeypatch, caplog, read, setting):
    """These settings are unknown, reserved for superusers, and fixed for all sessions."""
    monkeypatch.setattr(transactions, "TCP_TIMEOUT_SETTING", setting)
    caplog.set_level(logging.INFO, "webhooks_app")
    for _ in range(3):
        assert read() == ("10s", "77000")
        database.connection.close()
    assert server.log.read_text().count("ERROR") == 1
    assert len(caplog.records) == 1


@each_kind
def test_setting_without_effect_is_tried_once(server, database, read):
    """On a Unix socket, PostgreSQL reports the same value as on a system that lacks the option."""
    database.connection.settings_dict["HOST"] = str(server.folder)
    for _ in range(3):
        assert read() == ("10s", "0")
    log = server.log.read_text()
    assert log.count("set_config('tcp_user_timeout'") == 1
    assert "SET LOCAL tcp_user_timeout" not in log


@each_kind
def test_server_that_starts_to_reject_the_setting_fails_one_transaction(monkeypatch, read):
    assert read() == ("10s", "10000")
    monkeypatch.setattr(transactions, "TCP_TIMEOUT_SETTING", "unknown_setting")
    with pytest.raises(DatabaseError):
        read()
    assert read() == ("10s", "77000")


def test_lost_connection_is_not_taken_for_a_rejection(server, database):
    ((pid,),) = database.run("SELECT pg_backend_pid()")
    server.sql(f"SELECT pg_terminate_backend({pid}, 10000)")
    assert read_in_transaction() == ("10s", "10000")
