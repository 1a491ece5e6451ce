"""Short transactions are retried only after a deadlock, a lock timeout or a lost connection."""

import threading
import time
from collections.abc import Callable
from typing import Any

import pytest
from django.db import (
    DataError,
    IntegrityError,
    InterfaceError,
    OperationalError,
    ProgrammingError,
    connection,
    connections,
    transaction,
)

from tests.support.pipeline.driving import (
    ALIAS,
    attempts_of,
    check_invariants,
    claim,
    committed,
    committed_in_both,
    in_threads,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.db import transactions
from webhooks_app.db.transactions import Tx, run_transaction
from webhooks_app.models import EndpointState, PipelineLock
from webhooks_app.pipeline.deliveries.ordering import reserve_positions
from webhooks_app.pipeline.record import write as record

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Remove the delay between retries."""
    monkeypatch.setattr(transactions, "_RETRY_DELAYS_SECONDS", (0, 0, 0, 0))


class SqlStateError(Exception):
    """A driver error with a PostgreSQL error code."""

    def __init__(self, sqlstate: str | None) -> None:
        super().__init__(sqlstate)
        self.sqlstate = sqlstate


def failing(times: int, error: Exception, cause: BaseException | None = None) -> Callable[[Tx], int]:
    calls = []

    def work(tx: Tx) -> int:
        calls.append(1)
        PipelineLock.objects.create(name=f"trace {len(calls)}")
        if len(calls) <= times:
            raise error from cause
        return len(calls)

    return work


@pytest.mark.parametrize("state", ["40001", "40P01", "55P03"])
def test_transient_error_retries_whole_transaction(state: str):
    assert run_transaction(ALIAS, failing(4, OperationalError(), SqlStateError(state))) == 5
    assert list(PipelineLock.objects.values_list("name", flat=True)) == ["trace 5"]


def test_locked_database_is_retried():
    assert run_transaction(ALIAS, failing(2, OperationalError("database is locked"))) == 3


def test_retries_are_limited():
    with pytest.raises(OperationalError):
        run_transaction(ALIAS, failing(99, OperationalError(), SqlStateError("40P01")))
    assert not PipelineLock.objects.exists()


@pytest.mark.parametrize(
    "error", [DataError(), IntegrityError(), ProgrammingError(), OperationalError(), ValueError()]
)
def test_other_errors_are_not_retried(error: Exception):
    work = failing(1, error, SqlStateError("22001"))
    with pytest.raises(type(error)):
        run_transaction(ALIAS, work)
    assert not PipelineLock.objects.exists()


def test_error_leaves_outer_transaction_usable():
    with pytest.raises(DataError):
        run_transaction(ALIAS, failing(1, DataError()))
    PipelineLock.objects.create(name="after")
    assert PipelineLock.objects.count() == 1


def end_session(pid: int) -> None:
    with connections["second"].cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(%s)", [pid])


def my_pid() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return int(cursor.fetchone()[0])


@committed_in_both
@pytest.mark.pg
@pytest.mark.parametrize("when", ["before", "within"])
def test_lost_connection_is_reopened(when: str):
    calls = []

    def work(tx: Tx) -> int:
        calls.append(1)
        if when == "within" and len(calls) == 1:
            end_session(my_pid())
        tx.execute("SELECT 1")
        return int(tx.fetchone()[0])

    if when == "before":
        end_session(my_pid())
    assert run_transaction(ALIAS, work) == 1


@committed_in_both
@pytest.mark.pg
def test_outcomes_survive_a_connection_lost_while_they_are_recorded(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.script(endpoint, reply(500))
    write = send(claim(endpoint))
    real, lost = record.insert_attempts, []

    def lose_once(*args: Any, **named: Any) -> set[int]:
        if not lost:
            lost.append(1)
            end_session(my_pid())
        return real(*args, **named)

    monkeypatch.setattr(record, "insert_attempts", lose_once)
    assert len(write().attempts) == 1
    assert len(attempts_of(delivery)) == 1
    check_invariants()


@committed
@pytest.mark.pg
def test_real_deadlock_is_retried():
    PipelineLock.objects.bulk_create([PipelineLock(name=name, value=0) for name in "ab"])
    meet = threading.Barrier(2)

    def bump(names: str) -> int:
        calls = []

        def work(tx: Tx) -> int:
            calls.append(1)
            for index, name in enumerate(names):
                tx.execute("UPDATE webhooks_app_pipelinelock SET value = value + 1 WHERE name = %s", [name])
                if index == 0 and len(calls) == 1:
                    meet.wait(TIMEOUT_SECONDS)
            return len(calls)

        return run_transaction(ALIAS, work)

    assert max(in_threads(lambda: bump("ab"), lambda: bump("ba"))) > 1
    assert set(PipelineLock.objects.values_list("value", flat=True)) == {2}


@pytest.mark.slow
@committed
@pytest.mark.pg
def test_lock_wait_times_out():
    endpoint = EndpointFactory()
    locked, done = threading.Event(), threading.Event()

    def hold() -> None:
        with transaction.atomic():
            EndpointState.objects.select_for_update().get(pk=endpoint.pk)
            locked.set()
            done.wait(TIMEOUT_SECONDS)

    def bump() -> float:
        locked.wait(TIMEOUT_SECONDS)
        started = time.monotonic()
        with pytest.raises(OperationalError):
            transactions._run_once(
                ALIAS,
                lambda tx: EndpointState.objects.filter(pk=endpoint.pk).update(window=9),
                durable=True,
                short_lock_timeout=False,
                skip_locked=False,
            )
        done.set()
        return time.monotonic() - started

    _, elapsed = in_threads(hold, bump)
    assert 1.5 < elapsed < 30


@pytest.mark.pg
def test_short_transaction_sets_timeouts():
    """The settings are transaction-local. Behind a pooler, session settings would leak to other clients."""
    names = ("lock_timeout", "idle_in_transaction_session_timeout")

    def limits(tx: Tx) -> list[str]:
        return [setting(tx, name) for name in names]

    def setting(tx: Tx, name: str) -> str:
        tx.execute(f"SHOW {name}")
        return str(tx.fetchone()[0])

    assert run_transaction(ALIAS, limits) == ["2s", "10s"]


@committed
@pytest.mark.pg
def test_timeouts_are_reset_after_transaction():
    run_transaction(ALIAS, lambda tx: None)
    with connection.cursor() as cursor:
        cursor.execute("SHOW lock_timeout")
        assert cursor.fetchone() == ("0",)


def test_allocated_positions_are_unique():
    def draw(tx: Tx) -> int:
        return reserve_positions(tx, 5)

    first = run_transaction(ALIAS, draw)
    assert run_transaction(ALIAS, draw) >= first + 5


@committed
@pytest.mark.pg
def test_connection_closed_by_driver_is_reopened():
    calls = []

    def work(tx: Tx) -> int:
        calls.append(1)
        if len(calls) == 1:
            connection.close()
            raise InterfaceError("connection already closed")
        return len(calls)

    assert run_transaction(ALIAS, work) == 2
