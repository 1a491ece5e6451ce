"""A rollback stops beyond the previous release, and waits for locks without blocking other sessions."""

import re
import threading
from functools import partial
from typing import Any

import psycopg
import pytest
from django.core.management import CommandError, call_command
from django.db import connections
from django.utils import timezone

from tests.migrations.rows import insert
from tests.support.databases import ALIAS, APP, SQUASHED, Database, migrations
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.migrations._rollback import DISCARD_VARIABLE, LAST_RELEASED_MIGRATION, PREVIOUS_RELEASE
from webhooks_app.models import Endpoint, EndpointSecret

from .statements import collected

ONE_TOO_DEEP = f"{int(LAST_RELEASED_MIGRATION) - 1:04}"


def test_rollback_to_the_previous_release_needs_no_variable(
    sqlite: Database, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.delenv(DISCARD_VARIABLE)
    sqlite.migrate()
    sqlite.migrate(LAST_RELEASED_MIGRATION)
    assert sqlite.list_applied() == {SQUASHED, *migrations()[: int(LAST_RELEASED_MIGRATION)]}


@pytest.mark.parametrize(
    ("start", "target", "options"),
    [
        (None, ONE_TOO_DEEP, {}),
        (None, ONE_TOO_DEEP, {"fake": True}),
        (None, "0007", {}),
        (None, "zero", {}),
        (SQUASHED, "zero", {}),
    ],
)
def test_deeper_rollback_stops_before_it_changes_anything(
    sqlite: Database,
    monkeypatch: pytest.MonkeyPatch,
    start: str | None,
    target: str,
    options: dict[str, bool],
):
    monkeypatch.setenv(DISCARD_VARIABLE, "0")
    sqlite.migrate(start)
    applied = sqlite.list_applied()
    message = f"{ALIAS}.*{LAST_RELEASED_MIGRATION}.*{PREVIOUS_RELEASE}.*{DISCARD_VARIABLE}=1"
    with collected(sqlite.connection) as statements, pytest.raises(CommandError, match=message):
        call_command("migrate", APP, target, database=ALIAS, verbosity=0, **options)
    assert not [sql for sql in statements if re.match("ALTER|CREATE|DELETE|DROP|INSERT|UPDATE", sql)]
    assert sqlite.list_applied() == applied

    monkeypatch.setenv(DISCARD_VARIABLE, "1")
    call_command("migrate", APP, target, database=ALIAS, verbosity=0, **options)
    assert sqlite.list_applied() < applied


def test_rollback_names_the_endpoints_that_would_get_nothing(sqlite: Database, monkeypatch):
    monkeypatch.delenv(DISCARD_VARIABLE)
    sqlite.migrate()
    create = partial(
        Endpoint.objects.using(ALIAS).create, created_at=timezone.now(), updated_at=timezone.now()
    )
    signed = create(public_id="whk_key")
    create(public_id="whk_data", filter={"data.context": 1})
    filtered = create(public_id="whk_filter", filter={"$not": {"context.actor": "me"}})
    keys = EndpointSecret.objects.using(ALIAS)
    keys.create(endpoint_id=signed.pk, version=1, scheme="v2a", created_at=timezone.now())
    with pytest.raises(CommandError, match=r"such as whk_filter, whk_key\. Nothing"):
        call_command("migrate", APP, LAST_RELEASED_MIGRATION, database=ALIAS, verbosity=0)
    Endpoint.objects.using(ALIAS).filter(pk=filtered.pk).update(deleted_at=timezone.now())
    keys.update(scheme="v1a")
    call_command("migrate", APP, LAST_RELEASED_MIGRATION, database=ALIAS, verbosity=0)


def test_other_apps_can_be_rolled_back(sqlite: Database, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.delenv(DISCARD_VARIABLE)
    for target in ("0001", "zero"):
        call_command("migrate", "sessions", target, database=ALIAS, verbosity=0)
    assert "django_session" not in sqlite.connection.introspection.table_names()


def test_canceled_events_expire_so_that_0_3_does_not_recover_them(sqlite: Database):
    sqlite.migrate()
    for table in ("webhooks_app_event", "webhooks_app_outboxentry"):
        for number in (1, 2):
            sqlite.run(insert(table, number))
        sqlite.run(f"UPDATE {table} SET cancelled_at = '2026-01-02 00:00:00' WHERE id = 1")
    sqlite.migrate("0044")
    for table in ("webhooks_app_event", "webhooks_app_outboxentry"):
        rows = sqlite.run(f"SELECT date(expires_at) FROM {table} ORDER BY id")
        assert rows == [("2026-01-02",), (None,)]


@pytest.mark.pg
def test_every_exclusive_lock_of_a_rollback_has_a_timeout(postgres: Database):
    postgres.migrate()
    unlimited = []

    def watch(execute: Any, sql: Any, *arguments: Any) -> Any:
        if re.match("ALTER TABLE|DROP TABLE|LOCK|DROP INDEX (?!CONC)", str(sql)) and "STATISTICS" not in sql:
            timeout = postgres.connection.connection.execute("SHOW lock_timeout").fetchone()
            unlimited.extend([sql] if timeout == ("0",) else [])
        return execute(sql, *arguments)

    with postgres.connection.execute_wrapper(watch):
        postgres.migrate("0007")
    assert unlimited == []
    assert len(postgres.schema()) == 16


WAITS = """SELECT 1 FROM pg_stat_activity WHERE query ~ '^(ALTER|LOCK) TABLE' AND datname = current_database()
AND wait_event_type = 'Lock'"""


@pytest.mark.pg
def test_events_are_written_while_a_rollback_waits_for_a_backup(postgres: Database):
    postgres.migrate()
    postgres.migrate("0035")

    def roll_back() -> None:
        try:
            postgres.migrate("0034")
        finally:
            connections[ALIAS].close()

    thread = threading.Thread(target=roll_back, daemon=True)
    with psycopg.connect(postgres.url) as backup:
        backup.execute("SELECT 1 FROM webhooks_app_outboxentry")
        thread.start()
        wait_for(lambda: postgres.run(WAITS))
        with psycopg.connect(postgres.url, autocommit=True) as session:
            session.execute("SET lock_timeout = '10s'")
            session.execute(insert("webhooks_app_outboxentry", 8))
        assert thread.is_alive()
    thread.join(TIMEOUT_SECONDS)
    assert "0035_channels_and_filters" not in postgres.list_applied()
