"""Workers that rely on their bookmarks deliver each committed event once and in order.

The tests turn off the periodic complete reads, so an entry that a bookmark overlooks never arrives.
"""

import contextlib
import os
import signal
from urllib.parse import urlsplit

import psycopg
import pytest
from django.db import connections, transaction

from bench.processes import Relay
from scripts.servers.pgbouncer import PgBouncer
from scripts.servers.postgres import USER, Postgres
from tests.e2e.broker import redis_broker
from tests.e2e.invariants import check
from tests.e2e.ledger import Ledger
from tests.e2e.run_command import run_command
from tests.e2e.settings import ALIAS
from tests.support.plugins.servers import private, requires
from tests.support.waiting import wait_for
from webhooks_app.db.locks import acquire_lock, get_fan_out_lock_name
from webhooks_app.db.transactions import open_cursor
from webhooks_app.pipeline.scheduling import bookmarks

pytestmark = pytest.mark.long

ONLY_BOOKMARKS = {
    "webhooks_app.pipeline.scheduling.bookmarks:SLOW_READ_SECONDS": 0.0,
    "webhooks_app.pipeline.scheduling.bookmarks:MIN_READ_INTERVAL_SECONDS": 1e9,
}
INDEX_SCANS = "SELECT pg_stat_get_numscans('webhooks_outbox_by_transaction'::regclass)"
NEXT_TRANSACTION = "SELECT txid_current()"
USE_TRANSACTION_IDS = "DO $$ BEGIN FOR i IN 1..{} LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$"


@pytest.fixture(scope="module")
def primary():
    """A server that is small enough to copy, and whose transaction IDs are well ahead of a new server's."""
    for server in private(lambda: Postgres(durable=False)):
        server.sql(USE_TRANSACTION_IDS.format(10_000))
        yield server


@pytest.fixture
def stage(make_stage, redis_url, primary):
    stage = make_stage(redis_broker(redis_url), postgres=primary.url)
    stage.choice.constants = dict(ONLY_BOOKMARKS)
    stage.endpoint("ordered", ordering="fifo")
    stage.endpoint("unordered")
    return stage


@pytest.fixture
def stack(stage):
    with contextlib.ExitStack() as stack:
        yield stack
        stage.close()


def hold_snapshot(stack, url):
    connection = stack.enter_context(contextlib.closing(psycopg.connect(url, autocommit=True)))
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")


def check_ledger(stage, ledger):
    ledger.check_arrivals("ordered", is_ordered=True)
    ledger.check_arrivals("unordered", is_ordered=False)
    assert stage.rows("SELECT delivered FROM webhooks_app_endpointstate") == [(len(ledger.commits),)] * 2
    stage.until(lambda: stage.value(INDEX_SCANS) > 10, "the statistics show that bookmarks were used")


@pytest.mark.parametrize("setup", ["run", "celery", pytest.param("pgbouncer", marks=requires("pgbouncer"))])
def test_two_workers_deliver_late_commits(stage, stack, setup):
    hold_snapshot(stack, stage.choice.database)
    if setup == "pgbouncer":
        stage.choice.database = stack.enter_context(PgBouncer(stage.choice.database)).url
    if setup == "celery":
        stage.worker(concurrency=2)
        stage.tick()
    else:
        run_command(stage)
        run_command(stage)
    ledger = Ledger(stage)
    ledger.deliver(20)
    check_ledger(stage, ledger)
    check(stage.receiver.posts, ledger.commits, endpoints=2)


def copy_database(stack, primary, name, method):
    """Return a new server with the database's current rows."""
    server = Postgres(durable=False)
    stack.callback(server.close)
    if method == "failover":
        server.replicate_from(primary)
        server.start()
        assert server.sql("SELECT pg_promote()") == "t"
    else:
        server.start()
        dump = str(server.folder / "dump")
        server.run([str(server.bin / "pg_dump"), "--format=custom", "--file", dump, primary.url_of(name)])
        server.run([str(server.bin / "pg_restore"), "--dbname", server.create_database(name), dump])
    return server


@pytest.mark.parametrize(
    ("method", "has_higher_ids", "is_pooled"),
    [
        ("failover", False, False),
        ("restore", False, False),
        # Behind a pooler, the worker keeps its connection. Higher IDs do not reveal the change either.
        pytest.param("failover", True, True, marks=requires("pgbouncer")),
        pytest.param("restore", True, True, marks=requires("pgbouncer")),
    ],
)
def test_worker_moves_to_a_copy_with_pending_entries(
    stage, stack, primary, method, has_higher_ids, is_pooled
):
    name = urlsplit(stage.choice.database).path[1:]
    hold_snapshot(stack, stage.choice.database)
    relay = stack.enter_context(Relay(primary.port))
    url = f"postgres://{USER}@127.0.0.1:{relay.port}/{name}"
    stage.choice.database = stack.enter_context(PgBouncer(url)).url if is_pooled else url
    run_command(stage)

    # The copy has entries that are pending. The bookmark then moves on, through transactions that it lacks.
    ledger = Ledger(stage)
    with transaction.atomic(using=ALIAS), open_cursor(ALIAS) as tx:
        acquire_lock(tx, name=get_fan_out_lock_name(ALIAS))
        ledger.emit(3)
        copy = copy_database(stack, primary, name, method)
    lost = Ledger(stage)
    lost.deliver(3)
    lost.commits |= ledger.commits
    check_ledger(stage, lost)

    # The copy accepts events before the worker reaches it.
    stage.receiver.posts.clear()
    connections[ALIAS].close()
    connections[ALIAS].settings_dict["PORT"] = copy.port
    hold_snapshot(stack, copy.url_of(name))
    ledger.emit(3)
    if has_higher_ids:
        copy.sql(USE_TRANSACTION_IDS.format(int(primary.sql(NEXT_TRANSACTION)) + 1_000))
    assert (int(copy.sql(NEXT_TRANSACTION)) > int(primary.sql(NEXT_TRANSACTION))) == has_higher_ids
    relay.set_upstream(copy.port)
    primary.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{name}'")
    ledger.deliver(5)
    check_ledger(stage, ledger)
    check(stage.receiver.posts, ledger.commits, endpoints=2)


def test_crash_recovery_changes_the_history_that_a_bookmark_records(own_postgres):
    """A crash can undo fan-outs. It keeps the server's start time, and a pooler keeps the connection."""
    query = f"SELECT history FROM (SELECT {bookmarks._SERVER}) AS server"
    before = own_postgres.sql(query)
    with contextlib.closing(psycopg.connect(own_postgres.url)) as connection:
        os.kill(connection.info.backend_pid, signal.SIGKILL)

    def has_changed():
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(own_postgres.url) as connection:
            return connection.execute(query).fetchone() != (before,)

    wait_for(has_changed)
