"""Worker error handling: database outages, results that cannot be recorded, and errors in each step."""

import threading
import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.db import DataError, InterfaceError, OperationalError, transaction

from tests.support.pipeline.driving import (
    ALIAS,
    attempts_of,
    check_invariants,
    committed,
    committed_in_both,
    send_without_recording,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.destinations import https
from webhooks_app.exceptions import OutOfResources
from webhooks_app.models import Attempt, Delivery, EndpointState, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.scheduling import scheduler_state
from webhooks_app.pipeline.sending import in_flight
from webhooks_app.pipeline.work import Lease
from webhooks_app.worker import loop, polling, recorder, senders
from webhooks_app.worker.loop import Worker
from webhooks_app.worker.senders import SenderPool

pytestmark = committed
GetWorker = Callable[[], Worker]
Until = Callable[..., None]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the retry delays."""
    monkeypatch.setattr(loop, "RETRY_SECONDS", 0.02)
    monkeypatch.setattr(recorder, "RETRY_SECONDS", 0.02)


class Failing:
    """Wraps a pipeline step so that it raises a number of times before it succeeds."""

    def __init__(self, real: Callable[..., Any], error: BaseException, times: int) -> None:
        self.real, self.error, self.left = real, error, times
        self.calls = 0

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        self.calls += 1
        if self.left > 0:
            self.left -= 1
            raise self.error
        return self.real(*args, **kwargs)


def fail(patch: pytest.MonkeyPatch, module: Any, name: str, error: BaseException, times: int = 1) -> Failing:
    failing = Failing(getattr(module, name), error, times)
    patch.setattr(module, name, failing)
    return failing


def states() -> set[str]:
    return set(Delivery.objects.values_list("state", flat=True))


@pytest.mark.parametrize("error", [OperationalError("away"), ValueError("a slip")])
def test_outcomes_are_kept_while_they_cannot_be_recorded(
    error: Exception,
    worker: GetWorker,
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    until: Until,
):
    failing = fail(monkeypatch, in_flight, "record_results", error, times=5)
    worker()
    emit_for(EndpointFactory(), 3)
    until(lambda: states() == {"delivered"})
    assert failing.calls >= 6
    assert len(receiver.requests) == 3
    check_invariants()


def test_unrecorded_results_are_dropped_and_resent_after_lease_expiry(
    worker: GetWorker,
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    until: Until,
    clock: Clock,
    caplog: pytest.LogCaptureFixture,
):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    failing = fail(monkeypatch, in_flight, "record_results", OperationalError("away"), times=10**9)
    monkeypatch.setattr(in_flight.InFlight, "record_individually", lambda *_: None)
    worker().wake()
    until(lambda: failing.calls > 2)
    with monkeypatch.context() as patch:
        patch.setattr(Lease, "seconds_left", lambda *_: 0.0)
        until(lambda: "not recorded before their lease expired" in caplog.text)
    failing.left = 0
    clock.advance(seconds=31)
    worker().wake()
    until(lambda: states() == {"delivered"})
    assert len(receiver.requests) == 2
    assert [row.number for row in attempts_of(delivery)] == [1]


def test_unstorable_response_does_not_block_other_results(
    worker: GetWorker, receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Until
):
    endpoint = EndpointFactory()
    bad, *good = waiting(endpoint, 3)
    real = in_flight.record_results

    def record(alias: str, results: Any) -> Any:
        done = [each for of_lease in results.values() for each in of_lease]
        if any(each.delivery.id == bad.pk and each.sent and each.sent.result.body for each in done):
            raise DataError("a value the database refuses")
        return real(alias, results)

    monkeypatch.setattr(in_flight, "record_results", record)
    receiver.always(endpoint, reply(200, body=b"ok"))
    worker().wake()
    until(lambda: states() == {"delivered"})
    assert len(receiver.requests) == 3
    (row,) = attempts_of(bad)
    assert (row.detail, bytes(row.reply_body)) == ("unrecordable", b"")
    assert all(bytes(attempts_of(each)[0].reply_body) == b"ok" for each in good)
    check_invariants()


STEPS = [
    (polling, "poll_database"),
    (loop, "claim_deliveries"),
    (loop, "claim_due"),
    (in_flight, "load_lease_configs"),
    (in_flight, "load_payloads"),
    (loop, "fan_out_batch"),
    (loop, "fan_out_operational"),
    (loop.announce, "report_failed_deliveries"),
    (loop.announce, "report_lease"),
]


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("error", [OperationalError("away"), ValueError("a slip")])
@pytest.mark.parametrize(("module", "name"), STEPS)
def test_worker_recovers_from_error_in_any_step(
    module: Any,
    name: str,
    error: Exception,
    worker: GetWorker,
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    until: Until,
    clock: Clock,
):
    first = worker()
    fail(monkeypatch, module, name, error)
    emit_for(EndpointFactory(), 3)

    def arrived() -> bool:
        worker().wake()
        clock.advance(seconds=31)
        return len(set(receiver.ids())) == 3

    until(arrived)
    assert worker() is first
    until(lambda: states() == {"delivered"})
    check_invariants()


@pytest.mark.parametrize("name", [in_flight.load_lease_configs.__name__, in_flight.load_payloads.__name__])
def test_lease_that_cannot_be_sent_is_released(
    name: str, worker: GetWorker, receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Until
):
    """The deliveries do not wait for the lease to expire, and no failure is counted against them."""
    monkeypatch.setattr("webhooks_app.pipeline.record.write.UNAVAILABLE_BODY_DELAY", timedelta(seconds=0.2))
    waiting(EndpointFactory(), 2)
    failing = fail(monkeypatch, in_flight, name, OperationalError("away"))
    worker().wake()
    until(lambda: failing.calls)
    until(lambda: len(receiver.requests) == 2)
    until(lambda: states() == {"delivered"})
    assert set(Delivery.objects.values_list("lease_token", "lapses", "attempts")) == {(None, 0, 1)}


def test_resource_exhaustion_does_not_count_against_endpoint(
    worker: GetWorker, receiver: Receiver, until: Until, clock: Clock
):
    endpoint = EndpointFactory()
    tries: list[int] = []

    def send(*_: Any) -> Any:
        tries.append(1)
        if len(tries) == 1:
            raise OutOfResources
        return OK

    receiver.always(endpoint, send)
    (delivery,) = waiting(endpoint)
    worker().wake()
    until(lambda: tries)
    until(lambda: not Delivery.objects.exclude(lease_token=None).exists())
    assert not attempts_of(delivery)
    clock.advance(seconds=11)
    until(lambda: states() == {"delivered"})
    delivery.refresh_from_db()
    assert (delivery.attempts, EndpointState.objects.get().consecutive_failures) == (1, 0)


def test_send_error_is_recorded_and_releases_slot(
    worker: GetWorker, until: Until, monkeypatch: pytest.MonkeyPatch
):
    def unreadable() -> None:
        raise OSError("the CA bundle is gone")

    monkeypatch.setattr(https, "transport", unreadable)
    worker()
    emit_for(EndpointFactory(), 3)
    until(lambda: Attempt.objects.count() == 3)
    assert set(Attempt.objects.values_list("error", flat=True)) == {"worker_lost"}
    until(lambda: worker().get_capacity().slots == worker().senders.max_requests)


def test_worker_continues_when_no_thread_can_start(
    worker: GetWorker, receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Until
):
    worker()
    left = [3]

    class UnstartableThread(threading.Thread):
        def start(self) -> None:
            if left[0]:
                left[0] -= 1
                raise RuntimeError("can't start new thread")
            super().start()

    monkeypatch.setattr(senders.threading, "Thread", UnstartableThread)
    emit_for(EndpointFactory(), 3)
    until(lambda: states() == {"delivered"})
    assert not left[0]


@committed_in_both
def test_unavailable_outbox_database_does_not_block_others(
    worker: GetWorker,
    receiver: Receiver,
    monkeypatch: pytest.MonkeyPatch,
    until: Until,
    configure: Callable[..., None],
):
    configure(OUTBOX_DATABASES=["second", "default"])
    endpoint, listener = EndpointFactory(), EndpointFactory(tenant_id=None, events=["webhook.disabled"])
    gone = EndpointFactory()
    receiver.always(gone, reply(410))
    real = loop.fan_out_batch

    def down(alias: str, outbox_alias: str, *rest: Any) -> Any:
        if outbox_alias == "second":
            raise OperationalError("the server is down")
        return real(alias, outbox_alias, *rest)

    monkeypatch.setattr(loop, "fan_out_batch", down)
    worker()
    emit_for(endpoint, using="second")
    emit_for(endpoint)
    emit_for(gone)
    until(lambda: Delivery.objects.filter(endpoint=listener).exists())
    until(lambda: len(receiver.to(endpoint)) == 1)


@committed_in_both
def test_busy_outbox_does_not_starve_others(
    worker: GetWorker, until: Until, configure: Callable[..., None], monkeypatch: pytest.MonkeyPatch
):
    configure(OUTBOX_DATABASES=["default", "second"])
    real = loop.fan_out_batch
    endless = batch.FanOutResult(has_more=True)
    monkeypatch.setattr(
        loop,
        "fan_out_batch",
        lambda alias, source, *rest: endless if source == "default" else real(alias, source, *rest),
    )
    worker()
    emit_for("nobody")
    emit_for(EndpointFactory(), using="second")
    worker().wake()
    until(lambda: Delivery.objects.exists())


def test_poll_survives_closed_outbox_connection(
    monkeypatch: pytest.MonkeyPatch, configure: Callable[..., None]
):
    def closed(_: str, skip: object) -> bool:
        raise InterfaceError("connection already closed")

    waiting(EndpointFactory())
    configure(OUTBOX_DATABASES=["second"])
    monkeypatch.setattr(polling, "has_pending_entries", closed)
    found = polling.poll_database(ALIAS)
    assert found.next_at is not None
    assert not found.outboxes


def test_failing_entry_is_retried_with_delay(
    worker: GetWorker, monkeypatch: pytest.MonkeyPatch, until: Until
):
    """The cause may be temporary, such as a brief outage of the project's tenancy class."""
    EndpointFactory(tenant_id="acme")
    real = batch.Item.from_entry

    def of(entry: Any, *rest: Any) -> Any:
        if entry.type == "order.bad":
            raise ValueError("a poisonous entry")
        return real(entry, *rest)

    polls = fail(monkeypatch, polling, "poll_database", ValueError(), times=0)
    monkeypatch.setattr(batch.Item, "from_entry", of)
    monkeypatch.setattr(scheduler_state, "FAILED_FAN_OUT_DELAY_SECONDS", 10 * TIMEOUT_SECONDS)
    worker()
    with transaction.atomic():
        (bad,) = emit_for("acme", type="order.bad")
        (good,) = emit_for("acme")
    until(lambda: OutboxEntry.objects.get(event_id=bad.id).failures)
    until(lambda: Delivery.objects.exists())
    seen = polls.calls
    until(lambda: polls.calls > seen + 3)
    # One try from the worker's poll, and another if the commit's wake-up message arrived later.
    assert OutboxEntry.objects.get(event_id=bad.id).failures in {1, 2}
    assert Delivery.objects.get().event.public_id == good.id


def work(task: Callable[[], object]) -> Any:
    """A task for the sender pool that opens no connection."""
    task()
    return
    yield


def test_the_pool_grows_while_requests_hang_and_shrinks_when_idle(
    monkeypatch: pytest.MonkeyPatch, until: Until
):
    monkeypatch.setattr(senders, "IDLE_EXIT_SECONDS", 0.05)
    pool = SenderPool(2, 6)
    hanging, done = threading.Event(), []

    def hang() -> None:
        hanging.wait(TIMEOUT_SECONDS)
        done.append(1)

    for _ in range(10):
        pool.submit(work(hang))
    pool.wait(0)
    assert pool._threads == 2
    until(lambda: pool.wait(0) or pool._threads == 6)
    time.sleep(0.1)
    pool.wait(0)
    assert pool._threads == 6
    hanging.set()
    until(lambda: len(done) == 10)
    until(lambda: pool._threads == 2)
    pool.close()
    until(lambda: pool._threads == 0)


def test_quick_requests_need_few_threads(monkeypatch: pytest.MonkeyPatch, until: Until):
    monkeypatch.setattr(senders, "SLOW_REQUEST_SECONDS", TIMEOUT_SECONDS)
    pool = SenderPool(3, 50)
    done: list[int] = []
    for number in range(200):
        pool.submit(work(lambda number=number: done.append(number)))
        pool.wait(0)
    until(lambda: len(done) == 200)
    assert pool._threads <= 3
    pool.close()
    until(lambda: pool._threads == 0)


def test_senders_start_when_the_system_has_threads_again(monkeypatch: pytest.MonkeyPatch):
    def none_left(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    pool, done = SenderPool(2, 4), threading.Event()
    pool.submit(work(done.set))
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", none_left)
        for _ in range(5):
            pool.wait(0)
    pool.wait(0)
    assert done.wait(TIMEOUT_SECONDS)
    pool.close()


@pytest.mark.usefixtures("receiver")
def test_conflicting_attempt_row_does_not_block_other_results():
    endpoint = EndpointFactory()
    first, *others = waiting(endpoint, 3)
    Delivery.objects.filter(pk=first.pk).update(attempts=1)
    sending, _ = send_without_recording(endpoint)
    record = next(iter(sending.lease.deliveries))
    assert record.id == first.pk
    Attempt.objects.create(
        id=sending.lease.token,
        delivery=first,
        endpoint=endpoint,
        number=2,
        trigger="schedule",
        status="failed",
        duration_ms=1,
        created_at=first.created_at,
    )
    with pytest.raises(in_flight.ResultsNotRecordedError):
        sending.record_individually(ALIAS)
    assert [len(attempts_of(each)) for each in others] == [1, 1]
    assert not sending.is_fully_recorded
