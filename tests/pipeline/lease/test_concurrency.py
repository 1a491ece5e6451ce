"""Concurrent leases respect limits, claim each delivery once, and skip locked rows."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable

import pytest
from django.db import connection, transaction
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    claim,
    committed,
    in_threads,
    record_with_retries,
    run_pipeline,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.db import transactions as path_clock
from webhooks_app.db.dialect import postgresql
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.lease.claim import claim_deliveries as leasing
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.sending.in_flight import ResultsNotRecordedError

pytestmark = [committed, pytest.mark.pg]

CAP = 7


class Counting:
    """A receiver that counts concurrent requests per URL."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.open: Counter[str] = Counter()
        self.most: Counter[str] = Counter()

    def __call__(self, request):
        with self.lock:
            self.open[request.url] += 1
            self.most[request.url] = max(self.most[request.url], self.open[request.url])
        time.sleep(random.uniform(0, 0.004))
        with self.lock:
            self.open[request.url] -= 1
        return reply(200)


def drain_backlog(endpoints: list[Endpoint], seconds: float = TIMEOUT_SECONDS) -> Callable[[], int]:
    def run() -> int:
        sent = 0
        deadline = time.monotonic() + seconds
        while Delivery.objects.filter(attempts=0).exists() and time.monotonic() < deadline:
            lease = claim(*endpoints)
            if lease.deliveries:  # After a pause, a lease releases some of its deliveries unsent.
                sent += len(record_with_retries(send(lease)).attempts)
        return sent

    return run


def test_eight_workers_never_exceed_max_in_flight(receiver: Receiver):
    endpoints = [EndpointFactory(state__window=100, max_in_flight=CAP) for _ in range(2)]
    counting = Counting()
    for endpoint in endpoints:
        waiting(endpoint, 60)
        receiver.always(endpoint, counting)
    assert sum(in_threads(*[drain_backlog(endpoints)] * 8)) == 120
    assert max(counting.most.values()) <= CAP
    assert max(Counter(receiver.ids()).values()) == 1
    assert set(Delivery.objects.values_list("attempts", "state")) == {(1, "delivered")}


def test_active_leases_never_exceed_max_in_flight():
    """Leases are counted in the database while eight workers claim concurrently."""
    endpoint = EndpointFactory(state__window=100, max_in_flight=CAP)
    waiting(endpoint, 60)
    for _ in range(5):
        leases = in_threads(*[lambda: claim(endpoint)] * 8)
        jobs = [each.id for lease in leases for each in lease.deliveries]
        assert len(jobs) == len(set(jobs)) == CAP
        Delivery.objects.filter(pk__in=jobs).update(lease_token=None, lease_until=None)
        EndpointState.objects.update(claims=None)


def test_workers_that_name_endpoints_in_opposite_order_do_not_deadlock(
    receiver: Receiver, caplog: pytest.LogCaptureFixture
):
    endpoints = [EndpointFactory(state__window=100) for _ in range(6)]
    for endpoint in endpoints:
        waiting(endpoint, 20)
        receiver.script(endpoint, *[reply(500)] * 5)
    with caplog.at_level("INFO", "webhooks_app.pipeline"):
        in_threads(
            *[drain_backlog(some) for some in (endpoints, endpoints[::-1], endpoints[3:] + endpoints[:3])]
        )
    assert not [line for line in caplog.messages if "Deadlock" in line]
    assert Delivery.objects.filter(state="delivered").count() == 90


def hold_row(endpoint: Endpoint, locked: threading.Event, done: threading.Event) -> None:
    with transaction.atomic():
        EndpointState.objects.select_for_update().get(pk=endpoint.pk)
        locked.set()
        done.wait(TIMEOUT_SECONDS)


def test_a_locked_row_does_not_hold_up_the_leases_of_the_others(caplog: pytest.LogCaptureFixture):
    caplog.set_level("INFO", "webhooks_app.pipeline")
    busy, free = EndpointFactory(), EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint)
    locked, done = threading.Event(), threading.Event()

    def lease() -> object:
        locked.wait(TIMEOUT_SECONDS)
        lease = leasing(ALIAS, Capacity(10, 10), db_now(ALIAS))
        done.set()
        return lease

    _, current_lease = in_threads(lambda: hold_row(busy, locked, done), lease)
    assert [each.endpoint_id for each in current_lease.deliveries] == [free.pk]
    assert "Retrying a transaction" not in caplog.text, "it waited for the lock"
    assert [each.endpoint_id for each in claim(busy).deliveries] == [busy.pk]


def is_waited_for() -> bool:
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
        return cursor.fetchone()[0] > 0


def test_lease_that_continues_a_backlog_waits_for_another_worker(monkeypatch, until):
    monkeypatch.setattr(postgresql, "SHORT_LOCK_TIMEOUT", f"{TIMEOUT_SECONDS}s")
    endpoint = EndpointFactory()
    waiting(endpoint)
    locked = threading.Event()

    @transaction.atomic
    def record() -> None:
        EndpointState.objects.select_for_update().get()
        locked.set()
        until(is_waited_for)

    def lease() -> object:
        locked.wait(TIMEOUT_SECONDS)
        return leasing(ALIAS, Capacity(10, 10), db_now(ALIAS), wait_for=[endpoint.pk])

    _, current_lease = in_threads(record, lease)
    assert len(current_lease.deliveries) == 1


def test_lease_that_continues_a_backlog_skips_a_row_that_stays_locked():
    busy = EndpointFactory()
    free = EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint)
    locked = threading.Event()
    done = threading.Event()

    def lease() -> object:
        locked.wait(TIMEOUT_SECONDS)
        lease = leasing(ALIAS, Capacity(10, 10), db_now(ALIAS), wait_for=[busy.pk])
        done.set()
        return lease

    _, current_lease = in_threads(lambda: hold_row(busy, locked, done), lease)
    assert [delivery.endpoint_id for delivery in current_lease.deliveries] == [free.pk]


def test_short_lock_wait_does_not_lose_wakeup():
    endpoint = EndpointFactory()
    waiting(endpoint)
    locked, done = threading.Event(), threading.Event()

    def lease() -> object:
        locked.wait(TIMEOUT_SECONDS)
        threading.Timer(0.05, done.set).start()
        return claim(endpoint)

    _, current_lease = in_threads(lambda: hold_row(endpoint, locked, done), lease)
    assert len(current_lease.deliveries) == 1


def test_lease_time_is_read_after_lock_is_acquired():
    """Otherwise, the lease would expire earlier than the worker expects."""
    endpoint = EndpointFactory()
    waiting(endpoint)
    locked, done = threading.Event(), threading.Event()

    def lease() -> tuple[object, object]:
        locked.wait(TIMEOUT_SECONDS)
        before = path_clock.db_now("default")
        threading.Timer(0.08, done.set).start()
        return before, claim(endpoint)

    _, (before, current_lease) = in_threads(lambda: hold_row(endpoint, locked, done), lease)
    assert (current_lease.claimed_at - before).total_seconds() > 0.06


def test_a_pause_that_commits_while_a_lease_waits_is_seen():
    endpoint = EndpointFactory()
    waiting(endpoint)
    locked = threading.Event()

    def pause() -> None:
        with transaction.atomic():
            EndpointState.objects.filter(pk=endpoint.pk).update(paused_at=timezone.now())
            locked.set()
            time.sleep(0.05)

    def lease() -> object:
        locked.wait(TIMEOUT_SECONDS)
        return claim(endpoint)

    _, current_lease = in_threads(pause, lease)
    assert not current_lease.deliveries


def test_locked_row_defers_only_its_own_results(receiver: Receiver):
    busy, free = EndpointFactory(), EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint)
    record = send(claim(busy, free))
    locked, done = threading.Event(), threading.Event()

    def write() -> None:
        locked.wait(TIMEOUT_SECONDS)
        with pytest.raises(ResultsNotRecordedError):
            record()
        done.set()

    in_threads(lambda: hold_row(busy, locked, done), write)
    states = dict(Delivery.objects.values_list("endpoint_id", "state"))
    assert states == {busy.pk: "pending", free.pk: "delivered"}
    record()
    run_pipeline()
    assert set(Delivery.objects.values_list("state", "attempts")) == {("delivered", 1)}
    assert len(receiver.requests) == 2
