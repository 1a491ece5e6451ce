"""The number of database round trips in each pipeline step, counted in libpq's protocol trace."""

import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import DataError, IntegrityError, connection, connections, transaction

from tests.support.pipeline.driving import ALIAS, check_invariants, committed, send
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import on_event
from webhooks_app.db.transactions import Tx, db_now, run_transaction
from webhooks_app.models import Attempt, PipelineLock
from webhooks_app.pipeline.fan_out.batch import fan_out_batch
from webhooks_app.pipeline.lease.claim import claim_deliveries, claim_due
from webhooks_app.pipeline.reporting.listener_calls import CallQueue
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker import polling
from webhooks_app.worker.process import dedicate_connection

pytestmark = [pytest.mark.pg, committed]

INSERT = "INSERT INTO webhooks_app_pipelinelock (name, value) VALUES (%s, 0)"


@pytest.fixture(autouse=True, params=["prepared", "unprepared"])
def worker_connection(request: pytest.FixtureRequest, transactional_db: None) -> Iterator[None]:
    """Run each test with prepared statements, and without them as behind a transaction pooler."""
    shared = connections[ALIAS]
    if request.param == "prepared":
        dedicate_connection(ALIAS)
    yield
    connections[ALIAS].close()
    connections[ALIAS] = shared


def count_round_trips(step: Callable[..., Any], *args: Any, **kwargs: Any) -> tuple[int, Any]:
    """Return the round trips of a call and its result. Preparing a statement happens once and is ignored."""
    libpq = connection.connection.pgconn
    with tempfile.TemporaryFile() as file:
        libpq.trace(file.fileno())
        try:
            result = step(*args, **kwargs)
        finally:
            libpq.untrace()
        file.seek(0)
        trace = file.read()
    return trace.count(b"\tReadyForQuery") - trace.count(b'"PREPARE"'), result


def run_batched(work: Callable[[Tx], Any]) -> Any:
    return run_transaction(ALIAS, work, batched=True)


def test_single_event_takes_seven_round_trips(receiver, configure):
    configure(HOST_RATE_LIMIT=None, TENANT_RATE_LIMIT=None)
    endpoint, configs, trips = EndpointFactory(), ConfigCache(), {}
    for _ in range(2):  # The first event also creates the lock row and loads the configuration.
        emit_for(endpoint)
        trips["fan out and claim"], batch = count_round_trips(
            fan_out_batch, ALIAS, ALIAS, lambda lock, now: claim_due(lock, Capacity(10, 10), due_at=now)
        )
        trips["send"], record = count_round_trips(send, batch.lease, configs=configs)
        trips["record"], _ = count_round_trips(record)
    assert trips == {"fan out and claim": 5, "send": 0, "record": 2}
    assert Attempt.objects.filter(status="succeeded").count() == 2
    check_invariants()


def test_round_trips_of_a_backlog_are_per_batch(receiver):
    endpoint, configs, trips = EndpointFactory(state__window=100), ConfigCache(), {}
    for _ in range(2):
        emit_for(endpoint, 30)
        trips["poll"], _ = count_round_trips(polling.poll_database, ALIAS)
        trips["fan out"], _ = count_round_trips(fan_out_batch, ALIAS, ALIAS)
        trips["claim"], lease = count_round_trips(claim_deliveries, ALIAS, Capacity(99, 99), db_now(ALIAS))
        trips["send"], record = count_round_trips(send, lease, configs=configs)
        trips["record"], _ = count_round_trips(record)
    assert trips == {"poll": 1, "fan out": 4, "claim": 4, "send": 0, "record": 2}
    assert Attempt.objects.filter(status="succeeded").count() == 60


def test_listener_call_is_finished_and_the_next_one_claimed_in_one_round_trip():
    on_event()(lambda event: None)
    on_event("other.*")(lambda event: None)
    events = emit_for("acme", 2)
    fan_out_batch(ALIAS, ALIAS)
    queue = CallQueue()
    queue.look_again()
    first = queue.advance([])  # This also checks the connection, and reads the time.
    trips, (call,) = count_round_trips(queue.advance, first)
    assert (trips, call.event.event_id) == (1, events[1].id)
    assert count_round_trips(queue.advance, [call]) == (1, [])


@pytest.mark.parametrize("value", ["'; SELECT 1; --", "a\\'b %s $1 é😀", "", b"\x00'\\\xff", -1, 0.5, None])
def test_parameters_arrive_unchanged(value):
    assert run_batched(lambda tx: list(tx.query("SELECT %s", [value]))) == [(value,)]


def test_null_character_is_rejected():
    with pytest.raises(DataError):
        run_batched(lambda tx: tx.execute(INSERT, ["a\x00b"]))


def test_error_in_a_queued_statement_prevents_the_commit():
    with pytest.raises(IntegrityError):
        run_batched(lambda tx: [tx.execute(INSERT, ["a"]) for _ in range(2)])
    assert not PipelineLock.objects.filter(name="a").exists()
    run_batched(lambda tx: tx.execute(INSERT, ["a"]))
    assert PipelineLock.objects.filter(name="a").exists()


def test_failed_prefetch_does_not_affect_the_transaction():
    def work(tx: Tx) -> Any:
        tx.execute(INSERT, ["a"])
        return tx.prefetch("SELECT 1 / %s", [0])

    assert run_batched(work).rows is None
    assert PipelineLock.objects.filter(name="a").exists()


@pytest.mark.parametrize("batched", [False, True])
def test_orm_sees_earlier_statements_and_default_planner_settings(batched):
    def work(tx: Tx) -> Any:
        tx.execute(INSERT, ["a"])
        with transaction.atomic(), connection.cursor() as cursor:
            deleted, _ = PipelineLock.objects.filter(name="a").delete()
            cursor.execute("SHOW enable_seqscan")
            return deleted, *cursor.fetchone()

    assert run_transaction(ALIAS, work, batched=batched) == (1, "on")


def test_transaction_is_retried_after_the_server_closes_the_connection():
    failures = ["SELECT pg_terminate_backend(pg_backend_pid())"]

    def work(tx: Tx) -> None:
        tx.execute(INSERT, ["a"])
        if failures:
            tx.execute(failures.pop())

    run_batched(work)
    assert PipelineLock.objects.filter(name="a").count() == 1
