"""Each kind of holder is found on a real server, by a role without privileges."""

from contextlib import contextmanager

import psycopg
import pytest
from django.utils import timezone

from scripts.servers.pgbouncer import PgBouncer
from scripts.servers.postgres import Postgres
from tests.support.databases import ALIAS, reached
from tests.support.plugins.servers import private, requires
from tests.support.waiting import wait_for
from webhooks_app.core.monitoring.old_snapshots import HolderKind, OldestSnapshot, describe_snapshot
from webhooks_app.ops.old_snapshots import find_oldest_snapshot

pytestmark = [pytest.mark.slow, pytest.mark.pg]

READ = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
WRITE = "BEGIN; SELECT txid_current()"
TRANSACTIONS = 5


@pytest.fixture(scope="module")
def server():
    """A private server, because the transactions of other tests would be holders too."""
    for postgres in private(lambda: Postgres(durable=False, settings={"max_prepared_transactions": "1"})):
        postgres.create_database("other")
        postgres.sql("CREATE ROLE app LOGIN")
        postgres.sql("CREATE TABLE webhooks_app_delivery AS SELECT 1 AS id")
        yield postgres


@pytest.fixture
def find(server, django_db_blocker):
    """Return a function that runs the lookup as the unprivileged role."""
    with django_db_blocker.unblock(), reached(get_unprivileged_url(server)):
        yield lambda: find_oldest_snapshot(ALIAS)


def get_unprivileged_url(server):
    return server.url.replace("//webhooks@", "//app@")


@contextmanager
def open_session(url, statement, name="report"):
    with psycopg.connect(url, autocommit=True, application_name=name) as session:
        session.execute(statement)
        yield session
        session.rollback()


def update_rows(server):
    with psycopg.connect(server.url, autocommit=True) as session:
        for _ in range(TRANSACTIONS):
            session.execute("UPDATE webhooks_app_delivery SET id = id")


def describe(snapshot):
    return describe_snapshot(ALIAS, snapshot, timezone.now())


def test_idle_server_has_no_holder(find):
    assert find() == OldestSnapshot()


def test_snapshot_of_another_role_has_no_start(server, find):
    with open_session(server.url, READ, "pg_dump") as backup:
        update_rows(server)
        wait_for(lambda: find().dead_rows >= TRANSACTIONS)
        snapshot = find()
        assert f'process {backup.info.backend_pid} (application "pg_dump", database' in describe(snapshot)
    assert (snapshot.age_transactions, snapshot.since) == (TRANSACTIONS, None)


def test_snapshot_of_the_same_role_has_a_start(server, find):
    with open_session(get_unprivileged_url(server), READ):
        assert find().since is not None


def test_snapshot_in_another_database_is_not_a_holder(server, find):
    with open_session(server.url_of("other"), READ) as report:
        update_rows(server)
        assert find() == OldestSnapshot()
        report.execute("SELECT txid_current()")
        assert find().age_transactions == 1


def test_writer_in_another_database_is_named_instead_of_later_snapshots(server, find):
    with (
        open_session(server.url, "SELECT 1") as reader,
        open_session(server.url_of("other"), WRITE, "import"),
    ):
        update_rows(server)
        reader.execute(f"{READ}; SELECT txid_current()")
        assert '(application "import", database "other")' in describe(find())


def test_prepared_transaction_is_named(server, find):
    with open_session(server.url_of("other"), f"{WRITE}; PREPARE TRANSACTION 'order\n7'") as session:
        try:
            with open_session(server.url, READ):
                snapshot = find()
        finally:
            session.execute("ROLLBACK PREPARED 'order\n7'")
    assert 'prepared transaction "order\\u000a7" (database "other")' in describe(snapshot)
    assert snapshot.since is not None


def test_vacuum_is_not_a_holder(server, find):
    server.sql("CREATE TABLE large AS SELECT generate_series(1, 200000)")
    with open_session(server.url, "SET vacuum_cost_delay = 100; SET vacuum_cost_limit = 1") as session:
        session.pgconn.send_query(b"VACUUM large")
        try:
            wait_for(lambda: server.sql("SELECT count(*) FROM pg_stat_progress_vacuum") == "1")
            assert find() == OldestSnapshot()
        finally:
            session.cancel()
            while session.pgconn.get_result():
                pass


@pytest.mark.parametrize("slot", ["", "reports_slot"])
def test_standby_is_named(server, find, slot):
    settings = {"hot_standby_feedback": "on", "wal_receiver_status_interval": "1", "cluster_name": "reports"}
    standby = Postgres(durable=False, settings={**server.settings, **settings, "primary_slot_name": slot})
    standby.settings.update(port=str(standby.port), unix_socket_directories=str(standby.folder))
    standby.replicate_from(server)
    if slot:
        server.sql(f"SELECT pg_create_physical_replication_slot('{slot}')")
    with standby, open_session(standby.url, READ):
        update_rows(server)
        wait_for(lambda: find().age_transactions >= TRANSACTIONS)
        expected = f'replication slot "{slot}"' if slot else 'standby "reports" (process '
        assert expected in describe(find())
    wait_for(lambda: server.sql("SELECT count(*) FROM pg_stat_replication") == "0")
    if slot:
        assert find().kind is HolderKind.SLOT  # The slot outlasts its standby.
        server.sql(f"SELECT pg_drop_replication_slot('{slot}')")


@requires("pgbouncer")
def test_lookup_works_behind_pgbouncer(server, django_db_blocker):
    with PgBouncer(get_unprivileged_url(server)) as pooler, django_db_blocker.unblock(), reached(pooler.url):
        assert find_oldest_snapshot(ALIAS) == OldestSnapshot()
        with open_session(server.url, READ) as backup:
            assert {find_oldest_snapshot(ALIAS).pid for _ in range(10)} == {backup.info.backend_pid}
