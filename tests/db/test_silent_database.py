"""The app's threads abandon a database connection that stops responding, but wait for a slow statement."""

import logging
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from urllib.parse import urlsplit

import pytest
from django.db import OperationalError, connections, transaction

from scripts.servers.processes import wait_until
from scripts.services import PgBouncer
from tests.support.net.relay import Relay
from tests.support.pipeline.driving import ALIAS, committed, committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.plugins.servers import requires
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.db import activity, deadlines, reconnect
from webhooks_app.db.transactions import fetch_rows, run_transaction
from webhooks_app.destinations.lookups import CredentialCache
from webhooks_app.models import Delivery, PipelineLock
from webhooks_app.worker import polling
from webhooks_app.worker.background import BackgroundThread
from webhooks_app.worker.process import dedicate_connections
from webhooks_app.worker.senders import SenderPool
from webhooks_app.worker.threads import FairThreads

pytestmark = [pytest.mark.pg, committed]

ABANDONED = "The connection is abandoned"
SILENCE_SECONDS = 1.5


@pytest.fixture(autouse=True)
def short_deadline(monkeypatch):
    monkeypatch.setattr(deadlines, "SILENCE_SECONDS", SILENCE_SECONDS)
    monkeypatch.setattr(activity, "START_TOLERANCE_SECONDS", 1.0)


@pytest.fixture
def route(monkeypatch):
    """Return a function that makes other threads reach a database through a port."""

    def change(alias, port):
        monkeypatch.setitem(connections.settings, alias, {**connections.settings[alias], "PORT": port})

    return change


@pytest.fixture
def relay(route):
    with Relay(int(connections[ALIAS].settings_dict["PORT"])) as relay:
        route(ALIAS, relay.port)
        yield relay


def query(statement="SELECT 1"):
    with connections[ALIAS].cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0]


def in_thread(work, *, prepare=deadlines.supervise_connections):
    result = Future()

    def run():
        try:
            prepare()
            result.set_result(work())
        except Exception as error:
            result.set_exception(error)
        finally:
            connections.close_all()

    threading.Thread(target=run, daemon=True).start()
    return result.result(TIMEOUT_SECONDS)


def commit(silence):
    with transaction.atomic():
        query()
        silence()


def roll_back(silence):
    connections[ALIAS].set_autocommit(False)
    query()
    silence()
    connections[ALIAS].rollback()


def fetch_from_server_cursor(silence):
    with connections[ALIAS].chunked_cursor() as cursor:
        cursor.execute("SELECT generate_series(1, 10)")
        silence()
        cursor.fetchmany(2)


CALLS = {
    "orm": lambda silence: (silence(), PipelineLock.objects.count()),
    "batch": lambda silence: (silence(), fetch_rows(ALIAS, "SELECT 1")),
    "large_write": lambda silence: (silence(), fetch_rows(ALIAS, "SELECT length(%s)", ["x" * 20_000_000])),
    "commit": commit,
    "rollback": roll_back,
    "server_cursor": fetch_from_server_cursor,
}


@pytest.mark.slow
@pytest.mark.parametrize("call", CALLS)
def test_silent_call_fails_and_the_thread_reconnects(call, relay, caplog):
    def work():
        query()
        with pytest.raises(reconnect_errors()):
            CALLS[call](relay.silence)
        connections[ALIAS].close()
        return query()

    assert in_thread(work) == 1
    assert caplog.text.count(ABANDONED) == 1


def reconnect_errors():
    return OperationalError, connections[ALIAS].Database.Error


@pytest.mark.slow
def test_health_check_has_a_deadline(relay):
    def work():
        query()
        relay.silence()
        return connections[ALIAS].is_usable()

    assert in_thread(work) is False


@pytest.mark.slow
@pytest.mark.parametrize("batched", [True, False])
def test_transaction_is_retried_on_a_new_connection(batched, relay, caplog):
    def work():
        relay.silence()
        return run_transaction(ALIAS, lambda tx: list(tx.query("SELECT 7")), batched=batched)

    assert in_thread(work, prepare=lambda: dedicate_connections([ALIAS])) == [(7,)]
    assert ABANDONED in caplog.text


@pytest.mark.slow
def test_deadline_applies_while_new_connections_hang_too(relay, monkeypatch):
    monkeypatch.setitem(deadlines._DEFAULT_OPTIONS, "connect_timeout", 2)

    def work():
        query()
        relay.silence(new_connections=True)
        with pytest.raises(OperationalError):
            query()
        reconnect.close_broken_connections()
        with pytest.raises(OperationalError, match="timeout"):
            query()

    in_thread(work)


@contextmanager
def slow_statement():
    """Run a statement in a supervised thread until the block ends, and yield its future."""
    with ThreadPoolExecutor(1) as executor, transaction.atomic():
        query("SELECT pg_advisory_xact_lock(1)")
        result = executor.submit(in_thread, lambda: query("SELECT 1 FROM pg_advisory_xact_lock(1)"))
        wait_for(
            lambda: query("SELECT count(*) FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
        )
        yield result


@pytest.mark.slow
def test_slow_statement_is_not_abandoned(relay, caplog):
    with slow_statement() as result:
        wait_for(lambda: "is still running" in caplog.text or result.done())
        time.sleep(SILENCE_SECONDS)

    assert result.result() == 1
    assert ABANDONED not in caplog.text
    assert caplog.text.count("is still running") == 1


@pytest.mark.slow
def test_slow_statement_is_abandoned_when_its_response_is_lost(relay):
    with slow_statement() as result:
        relay.silence()

    with pytest.raises(OperationalError):
        result.result()


@pytest.mark.slow
def test_idle_connection_is_kept(relay):
    def work():
        with transaction.atomic():
            first = query("SELECT pg_backend_pid()")
            time.sleep(1.5 * SILENCE_SECONDS)
            return first == query("SELECT pg_backend_pid()")

    assert in_thread(work)
    assert relay.connections == 1


@requires("pgbouncer")
def test_pooler_passes_slow_statements_but_not_silence(route, postgres_url):
    url = f"{postgres_url.rpartition('/')[0]}/{connections[ALIAS].settings_dict['NAME']}"
    with PgBouncer(url) as pooler, Relay(urlsplit(pooler.url).port) as relay:
        route(ALIAS, relay.port)

        def work():
            query(f"SELECT pg_sleep({2 * SILENCE_SECONDS})")
            relay.silence()
            with pytest.raises(OperationalError):
                query()

        in_thread(work)


class Polling(BackgroundThread):
    name = "test"

    def __init__(self, poll):
        self._poll = poll
        super().__init__(interval=0.01)


def run_in_background_thread(work):
    thread = Polling(lambda: (work(), thread.stop()))


def run_in_broker_thread(work):
    threads = FairThreads(1)
    threads.submit("owner", work)
    threads.close()


def run_in_sender_thread(work):
    def steps():
        work()
        yield from ()

    pool = SenderPool(1, 1)
    pool.submit(steps())
    pool.wait(0)
    pool.close()


def run_in_lookup_thread(work):
    CredentialCache(lambda _: work() or "secret", cache_seconds=1, outage_detail="down").get(
        "key", time.monotonic() + TIMEOUT_SECONDS
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "run", [run_in_background_thread, run_in_broker_thread, run_in_sender_thread, run_in_lookup_thread]
)
def test_queries_of_callbacks_have_a_deadline(run, relay, monkeypatch):
    monkeypatch.setattr("webhooks_app.destinations.lookups.TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    failure = Future()

    def callback():
        query()
        relay.silence()
        try:
            query()
        except OperationalError as error:
            failure.set_result(error)

    run(callback)
    assert failure.result(TIMEOUT_SECONDS)


@pytest.mark.slow
def test_failing_thread_backs_off_and_logs_one_traceback(until, caplog):
    times = []

    def poll():
        times.append(time.monotonic())
        raise OperationalError("too many connections")

    thread = Polling(poll)
    until(lambda: len(times) >= 5)
    thread.stop()
    assert thread.join(TIMEOUT_SECONDS)
    # The delay is half of the outage so far, which began at least 0.5 s before the second poll.
    assert times[4] - times[3] >= (times[3] - times[1] + 0.5) / 2 > 0.6
    errors = [record for record in caplog.records if record.levelno == logging.ERROR]
    assert len(errors) >= 4
    assert sum(bool(record.exc_info) for record in errors) == 1


def count_delivered():
    return Delivery.objects.filter(state="delivered").count()


@pytest.mark.slow
@pytest.mark.usefixtures("receiver")
def test_worker_delivers_after_its_connection_went_silent(relay, worker, until):
    endpoint = EndpointFactory()
    worker()
    emit_for(endpoint)
    until(lambda: count_delivered() == 1)
    relay.silence()
    emit_for(endpoint)
    until(lambda: count_delivered() == 2)
    relay.silence()
    assert worker().drain(TIMEOUT_SECONDS)


@pytest.mark.slow
@committed_in_both
@pytest.mark.usefixtures("receiver")
def test_silent_outbox_does_not_stop_the_other_one(route, configure, worker, until, caplog):
    configure(OUTBOX_DATABASES=[ALIAS, "second"])
    endpoint = EndpointFactory()
    with Relay(int(connections["second"].settings_dict["PORT"])) as relay:
        route("second", relay.port)
        worker()
        emit_for(endpoint)
        until(lambda: count_delivered() == 1)
        relay.silence()
        until(lambda: "Database second did not respond" in caplog.text)
        emit_for(endpoint)
        until(lambda: count_delivered() == 2)


def test_unavailable_outbox_is_not_asked_at_every_poll(monkeypatch, configure):
    calls = []

    def fail(alias, skipped):
        calls.append(time.monotonic())
        raise OperationalError

    configure(OUTBOX_DATABASES=["second"])
    monkeypatch.setattr(polling, "has_pending_entries", fail)
    poll = partial(polling.poll_database, ALIAS, outages={})
    while len(calls) < 2:
        poll()
    assert calls[1] - calls[0] >= 0.5


def test_polls_do_not_wait_for_an_unavailable_outbox_again(monkeypatch, configure):
    callers = []
    is_back = threading.Event()

    def connect(alias, skipped):
        callers.append(threading.current_thread())
        if len(callers) <= 2:
            raise OperationalError
        if callers[-1] is not threading.main_thread():
            is_back.wait(TIMEOUT_SECONDS)
        return True

    configure(OUTBOX_DATABASES=["second"])
    monkeypatch.setattr(polling, "has_pending_entries", connect)
    poll = partial(polling.poll_database, ALIAS, outages={})
    assert wait_until(lambda: poll().outboxes or len(callers) == 3, seconds=TIMEOUT_SECONDS)
    assert not poll().outboxes
    assert callers.count(threading.main_thread()) == 1
    is_back.set()
    assert wait_until(lambda: poll().outboxes == ["second"], seconds=TIMEOUT_SECONDS)
