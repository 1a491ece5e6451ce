"""While an old snapshot is open, a pass reads about as many pages with many dead rows as with few."""

import json
import math
from contextlib import contextmanager
from datetime import timedelta
from statistics import median_low

import pytest
from django.db import connection, connections

from bench import workload
from bench.dead_rows import StateUpdates, add_dead_rows
from tests.support.pipeline.driving import ALIAS, committed, in_threads
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.sessions import open_session
from tests.support.plans import list_nodes
from tests.support.plugins.table_bloat import empty_tables
from tests.support.waiting import wait_for
from webhooks_app.core import passes
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.scheduling import bookmarks
from webhooks_app.pipeline.scheduling.scheduler_state import inline_state
from webhooks_app.worker import inline, loop, sweep
from webhooks_app.worker.process import dedicate_connection

pytestmark = [pytest.mark.pg, pytest.mark.slow, committed]

FEW = 500
MANY = 10_000
TENANTS = ("busy", "other", "third")
AGE_BUSY_ROWS = """DO $$ DECLARE bucket tid; counter tid; BEGIN
SELECT ctid INTO bucket FROM webhooks_app_ratebucket WHERE key = 'tenant:busy';
SELECT ctid INTO counter FROM webhooks_app_pipelinelock WHERE name = 'position';
FOR n IN 1..{count} LOOP
 UPDATE webhooks_app_ratebucket SET tokens = tokens WHERE ctid = bucket RETURNING ctid INTO STRICT bucket;
 UPDATE webhooks_app_pipelinelock SET value = value WHERE ctid = counter RETURNING ctid INTO STRICT counter;
END LOOP; END $$"""


@pytest.fixture(autouse=True)
def _worker_in_this_thread(transactional_db, receiver, configure, monkeypatch):
    """Let the test run a worker's passes itself. The worker makes one complete read, which counts as slow."""
    configure(TENANT_RATE_LIMIT={"per_second": 1_000, "burst": 1_000})
    monkeypatch.setattr("webhooks_app.pipeline.scheduling.limits.LOCAL_FRACTION", 1e-6)
    monkeypatch.setattr(loop.Worker, "_run", lambda _: None)
    monkeypatch.setattr(loop, "SWEEP_INTERVAL_SECONDS", 1_000.0)
    monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", 0.0)
    monkeypatch.setattr(bookmarks, "MIN_READ_INTERVAL_SECONDS", math.inf)
    monkeypatch.setattr(passes, "SAFETY_CHECK_SHARE", 1e-9)
    shared = connections[ALIAS]
    yield
    inline_state.activate()
    connections[ALIAS].close()
    connections[ALIAS] = shared


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


@contextmanager
def log_pages():
    """Yield a list that gets the number of pages and the scans of each statement of the connection."""
    pages = []

    def collect(notice):
        report = json.loads(notice.message_primary.partition("plan:")[2])
        plan = report["Plan"]
        scans = [node.get("Index Name", node["Node Type"]) for node in list_nodes(plan) if "Alias" in node]
        pages.append((plan["Shared Hit Blocks"] + plan["Shared Read Blocks"], scans))

    execute("LOAD 'auto_explain'")
    settings = {"analyze": "on", "buffers": "on", "timing": "off", "format": "json", "level": "notice"}
    for name, value in {**settings, "min_duration": 0}.items():
        execute(f"SET auto_explain.log_{name} = {value}")
    connection.connection.add_notice_handler(collect)
    yield pages
    execute("SET auto_explain.log_min_duration = -1")


@contextmanager
def start_worker(dead_events, *, tenants=TENANTS, is_prepared=True, **endpoint_values):
    """Yield a worker whose database has the dead rows of this many events, and a snapshot that keeps them."""
    inline_state.activate()
    empty_tables(connection, 0)
    endpoints = [EndpointFactory(tenant_id=each, state__window=50, **endpoint_values) for each in tenants]
    emit_for("busy")
    inline.run()
    execute("INSERT INTO webhooks_app_pipelinelock VALUES ('position', 0) ON CONFLICT DO NOTHING")
    execute("INSERT INTO webhooks_app_ratebucket VALUES ('tenant:busy', 0, now()) ON CONFLICT DO NOTHING")
    with open_session(snapshot=True):
        execute(AGE_BUSY_ROWS.format(count=dead_events))
        endpoint_ids = [endpoint.pk for endpoint in endpoints] * workload.TENANTS
        add_dead_rows(endpoint_ids, 1, timedelta(seconds=dead_events), StateUpdates(1, 0))
        if is_prepared:
            dedicate_connection(ALIAS)
        worker = loop.Worker()
        worker._scheduler.activate()
        try:
            work(worker)
            yield worker
        finally:
            worker.senders.close()
            worker._listeners.stop()
            connection.close()


def work(worker):
    """Make passes until one finds nothing, and wait until all results are recorded."""

    def is_done():
        worker.idle_at = 0.0
        worker.wake()
        worker._run_once()
        return worker.idle_at

    wait_for(is_done)


def count_pages(worker, step, repeats=5):
    """Return the median, over some repeats, of the pages and the scans of a step's largest statement.

    The median leaves out the occasional update that moves a state row to another page.
    """
    counts = []
    with log_pages() as pages:
        for _ in range(repeats):
            pages.clear()
            step(worker)
            counts.append(max(pages))
    return median_low(counts)


def send_one(worker):
    in_threads(lambda: emit_for("busy"))
    work(worker)


def send_one_without_batching(worker):
    """An execute wrapper turns off batches and their planner settings, as psycopg2 does."""
    with connection.execute_wrapper(lambda execute, *args: execute(*args)):
        send_one(worker)


def poll_from_the_start(worker):
    worker._refresh_at = 0.0
    work(worker)


def fan_out_backlog(worker):
    in_threads(lambda: [emit_for(tenant, 10) for tenant in ("nobody", "other idle", None)])
    work(worker)


STEPS = {
    "single event": (send_one, {}),
    "unprepared": (send_one, {"is_prepared": False}),
    "unbatched": (send_one_without_batching, {"is_prepared": False}),
    "ordered": (send_one, {"ordering": "fifo"}),
    "idle": (poll_from_the_start, {}),
    "backlog": (fan_out_backlog, {}),
    "sweep": (lambda _: sweep.run_sweep(ALIAS), {}),
}


@pytest.mark.parametrize("name", STEPS)
def test_cost_does_not_grow_with_dead_rows(name, monkeypatch):
    monkeypatch.setattr(batch, "FAN_OUT_BATCH_SIZE", 12)
    step, options = STEPS[name]
    pages = {}
    for dead_events in (FEW, MANY):
        with start_worker(dead_events, **options) as worker:
            pages[dead_events], scans = count_pages(worker, step)
            assert not Delivery.objects.filter(state="pending").exists()
    # A backlog's queries still pass the dead entries within the index, at about 200 per page.
    assert pages[MANY] <= pages[FEW] + (MANY / 50 if name == "backlog" else 20), scans


def test_backlog_at_a_shared_endpoint_skips_dead_deliveries():
    with start_worker(MANY, tenants=(None,), max_in_flight=2) as worker:
        in_threads(lambda: [emit_for(tenant, 4) for tenant in "xyz"])
        with log_pages() as statements:
            work(worker)
        pages = [count for count, scans in statements if "webhooks_delivery_turn" in scans]
        assert 0 < max(pages) < MANY / 100


def test_poll_time_stays_unchanged_while_an_endpoint_is_busy(clock):
    with start_worker(FEW) as worker:
        poll_times = set()
        for _ in range(3):
            send_one(worker)
            poll_times.add(EndpointState.objects.get(endpoint__tenant_id="busy").next_at)
        assert len(poll_times - {None}) == len(poll_times) == 1
        clock.advance(minutes=2)
        work(worker)
        assert not EndpointState.objects.filter(next_at__isnull=False).exists()


@pytest.mark.parametrize("absence", ["reconnection", "none"])
def test_returning_worker_debounces_with_the_events_that_waited_in_the_outbox(receiver, clock, absence):
    with start_worker(FEW, debounce={"quiet_seconds": 30, "max_seconds": 300}) as worker:
        in_threads(lambda: emit_for("busy", subject="order 1"))
        work(worker)
        if absence == "reconnection":
            connection.close()
        [newer] = emit_for("busy", subject="order 1")
        already_received = len(receiver.ids())
        clock.advance(minutes=10)
        work(worker)
        assert receiver.ids()[already_received:] == [newer.id]


def test_nothing_changes_while_complete_reads_are_quick(monkeypatch):
    monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", math.inf)
    with start_worker(FEW) as worker:
        send_one(worker)
        assert not worker._scheduler.has_many_dead_rows(ALIAS)
        assert not EndpointState.objects.filter(next_at__isnull=False).exists()


def test_worker_notices_dead_rows_only_after_it_has_had_work(monkeypatch):
    monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", math.inf)
    monkeypatch.setattr(bookmarks, "MIN_READ_INTERVAL_SECONDS", 0.0)
    monkeypatch.setattr(bookmarks, "get_check_pause", lambda _: 0.0)
    with start_worker(FEW) as worker:
        monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", 0.0)
        work(worker)
        assert not worker._scheduler.has_many_dead_rows(ALIAS)
        send_one(worker)
        assert worker._scheduler.has_many_dead_rows(ALIAS)
        monkeypatch.setattr(bookmarks, "SLOW_READ_SECONDS", math.inf)
        work(worker)
        assert not worker._scheduler.has_many_dead_rows(ALIAS)


def test_lease_does_not_read_the_history_if_its_index_is_bloated():
    with start_worker(MANY) as worker:
        execute("ALTER TABLE webhooks_app_delivery ALTER endpoint_id SET (n_distinct = 1000)")
        try:
            execute("ANALYZE webhooks_app_delivery (endpoint_id)")
            execute("UPDATE pg_class SET reltuples = 2 WHERE relname = 'webhooks_delivery_due'")
            execute("DISCARD PLANS")
            pages, scans = count_pages(worker, send_one)
            assert pages < 100, scans
        finally:
            execute("ALTER TABLE webhooks_app_delivery ALTER endpoint_id RESET (n_distinct)")
