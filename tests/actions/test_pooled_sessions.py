"""A request returns its pooled connection only if it loses nothing by continuing on another one."""

import pytest
from django.db import connections, transaction

from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.access.quotas import limit_query_time, wait_for_network

pytestmark = [pytest.mark.pg, pytest.mark.django_db(transaction=True)]

ACTOR = operator("user", "jo")


@pytest.fixture
def pooled():
    direct = connections["default"]
    options = {**direct.settings_dict["OPTIONS"], "pool": {"min_size": 1, "max_size": 1}}
    pooled = connections["default"] = type(direct)({**direct.settings_dict, "OPTIONS": options}, "default")
    yield pooled
    pooled.close()
    pooled.close_pool()
    connections["default"] = direct
    execute(direct, "DROP TABLE IF EXISTS tenant_notes")


def execute(connection, statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def is_kept_while_waiting(connection):
    with wait_for_network(ACTOR):
        return connection.connection is not None


@pytest.mark.parametrize(
    "statement",
    [
        "SET search_path = acme, public",
        "SET statement_timeout = '1min'",
        "SET ROLE pg_monitor",
        "CREATE TEMPORARY TABLE basket (id int)",
        "SELECT pg_advisory_lock(1)",
        "DECLARE orders CURSOR WITH HOLD FOR SELECT 1",
        """CREATE TABLE tenant_notes (tenant text);
        CREATE POLICY own ON tenant_notes USING (tenant = current_setting('app.tenant'));
        SET app.tenant = 'acme'""",
    ],
)
def test_session_with_state_is_kept(pooled, statement):
    execute(pooled, statement)
    assert is_kept_while_waiting(pooled)


def test_state_that_has_ended_does_not_keep_the_session(pooled):
    with transaction.atomic():
        execute(pooled, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
        execute(pooled, "SET LOCAL statement_timeout = '1min'; SELECT pg_advisory_xact_lock(1)")
        assert is_kept_while_waiting(pooled)
    assert not is_kept_while_waiting(pooled)


def test_search_stays_on_its_connection(pooled):
    """A search waits for the database itself, so another connection would free nothing."""
    pooled.ensure_connection()
    checkouts = pooled.pool.get_stats()["requests_num"]
    with limit_query_time(ACTOR, "since"):
        execute(pooled, "SELECT 1")
    assert pooled.pool.get_stats()["requests_num"] == checkouts


def test_time_zone_that_django_sets_does_not_keep_the_session(pooled):
    pooled.settings_dict["TIME_ZONE"] = "Europe/Berlin"
    pooled.ensure_connection()
    assert not is_kept_while_waiting(pooled)


def test_session_is_kept_if_the_server_does_not_reveal_its_state(pooled):
    execute(pooled, "REVOKE SELECT ON pg_cursors FROM PUBLIC; SET ROLE pg_signal_backend")
    try:
        assert is_kept_while_waiting(pooled)
    finally:
        execute(pooled, "RESET ROLE; GRANT SELECT ON pg_cursors TO PUBLIC")
