"""The processes of a pool share one schedule: an idle pool polls rarely, and no process can hold it up."""

import math
import random
import threading
from itertools import pairwise
from types import SimpleNamespace

import pytest
from django.db import OperationalError

from tests.support.pipeline.driving import committed, committed_in_both, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import conf
from webhooks_app.core.passes import PAUSE_SECONDS
from webhooks_app.models import Delivery
from webhooks_app.pipeline.sending import send
from webhooks_app.signals import attempt_recorded
from webhooks_app.worker import loop, polling, schedule
from webhooks_app.worker.schedule import Schedule, SharedTimes

STEP_SECONDS = 0.005


class SimulatedPool:
    """Processes that follow their schedules in simulated time, and a record of every pass and event."""

    def __init__(self, monkeypatch, size):
        self.now = 1_000.0
        monkeypatch.setattr(schedule, "time", SimpleNamespace(monotonic=lambda: self.now))
        shared = SharedTimes()
        self.processes = [Schedule(shared) for _ in range(size)]
        self.passes, self.waiting, self.delays = [], [], []
        self.has_backlog = False

    def run(self, seconds, on_step=lambda: None):
        for _ in range(round(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            on_step()
            for process in self.processes:
                if self.now >= process.get_start_time():
                    self._run_pass(process)

    def _run_pass(self, process):
        process.start_pass()
        self.passes.append((self.now, process))
        self.delays += [self.now - emitted_at for emitted_at in self.waiting]
        process.finish_pass(
            has_found_work=bool(self.waiting) or self.has_backlog,
            has_backlog=self.has_backlog,
            idle_seconds=loop.DEFAULT_POLL_SECONDS,
        )
        self.waiting = []


@pytest.mark.parametrize("size", [1, 2, 8])
def test_an_idle_pool_polls_as_often_as_one_process(monkeypatch, size):
    pool = SimulatedPool(monkeypatch, size)
    pool.run(60)
    assert len(pool.passes) == 36


@pytest.mark.parametrize("size", [1, 2, 8])
@pytest.mark.parametrize("per_second", [2, 20, 200])
def test_an_event_waits_for_at_most_one_pause_whichever_process_is_woken(monkeypatch, size, per_second):
    pool, generator = SimulatedPool(monkeypatch, size), random.Random(per_second)

    def emit_randomly():
        if generator.random() < per_second * STEP_SECONDS:
            pool.waiting.append(pool.now)
            generator.choice(pool.processes).request_pass()

    pool.run(10, emit_randomly)
    assert len(pool.delays) > 5 * per_second
    assert max(pool.delays) < PAUSE_SECONDS + 2 * STEP_SECONDS
    assert len(pool.passes) < 2 * len(pool.delays) + 10
    assert len(pool.passes) < 10 / PAUSE_SECONDS + 10


@pytest.mark.parametrize("seed", range(10))
def test_an_event_is_found_within_two_seconds_although_messages_are_lost_and_processes_die(monkeypatch, seed):
    pool, generator = SimulatedPool(monkeypatch, 8), random.Random(seed)
    for _ in range(7):
        pool.run(generator.uniform(2, 4))
        _, last = pool.passes[-1]
        pool.processes.remove(last)
        pool.waiting.append(pool.now)
    pool.run(2)
    assert len(pool.delays) == 7
    assert max(pool.delays) < 2


def test_another_process_makes_the_pass_if_the_woken_one_is_blocked(monkeypatch):
    pool = SimulatedPool(monkeypatch, 2)
    pool.run(2)
    _, blocked = pool.passes[-1]
    pool.processes.remove(blocked)
    pool.waiting.append(pool.now)
    blocked.request_pass()
    pool.run(2)
    assert pool.delays[0] < schedule.TAKEOVER_SECONDS + 2 * STEP_SECONDS


def test_all_processes_work_on_a_backlog_and_only_one_continues_afterward(monkeypatch):
    pool = SimulatedPool(monkeypatch, 4)
    pool.run(5)
    pool.has_backlog, pool.passes = True, []
    pool.processes[0].request_pass()
    pool.run(0.2)
    assert {process for _, process in pool.passes} == set(pool.processes)
    pool.has_backlog = False
    pool.run(2)
    pool.passes = []
    pool.run(10)
    assert min(later - earlier for (earlier, _), (later, _) in pairwise(pool.passes)) > 1.6


@pytest.fixture
def pool(receiver):
    """Provide two real workers that share a schedule, and get no wake-up messages."""
    shared = SharedTimes()
    workers = []

    def start():
        workers.extend(loop.Worker(shared_times=shared) for _ in range(2))
        return workers

    yield start
    assert all([worker.drain(TIMEOUT_SECONDS) for worker in workers])  # noqa: C419


@committed
def test_another_process_delivers_while_a_signal_receiver_blocks_the_first(pool, receiver, until):
    is_blocking, may_return = threading.Event(), threading.Event()

    def block_once(**_):
        if not is_blocking.is_set():
            is_blocking.set()
            may_return.wait(TIMEOUT_SECONDS)

    endpoint = EndpointFactory()
    attempt_recorded.connect(block_once)
    try:
        pool()
        emit_for(endpoint)
        until(is_blocking.is_set)
        emit_for(endpoint)
        until(lambda: Delivery.objects.filter(state="delivered").count() == 2)
    finally:
        may_return.set()
        attempt_recorded.disconnect(block_once)


@committed
def test_another_process_sends_when_a_tenant_has_used_its_share_of_slots(pool, receiver, until, configure):
    configure(SENDER_THREADS=5, MAX_SENDER_THREADS=5)
    may_respond = threading.Event()
    endpoint = EndpointFactory(state__window=100)
    receiver.always(endpoint, lambda _: may_respond.wait(TIMEOUT_SECONDS) and OK)
    waiting(endpoint, 20)
    try:
        pool()
        until(lambda: len(receiver.requests) == 8)
    finally:
        may_respond.set()


@committed
def test_a_failing_fan_out_does_not_hold_up_due_deliveries(worker, receiver, until, monkeypatch):
    def fail(*_):
        worker().wake()
        raise ValueError

    monkeypatch.setattr(loop, "fan_out_batch", fail)
    endpoint = EndpointFactory()
    waiting(endpoint)
    emit_for(endpoint)
    worker()
    until(lambda: receiver.requests)


@committed
def test_a_process_without_work_closes_its_connections_and_reopens_them(pool, receiver, until, monkeypatch):
    closed = threading.Event()
    close_all = loop.connections.close_all
    monkeypatch.setattr(loop, "IDLE_CONNECTION_SECONDS", 0.05)
    monkeypatch.setattr(loop, "connections", SimpleNamespace(close_all=lambda: close_all() or closed.set()))
    pool()
    until(closed.is_set)
    emit_for(EndpointFactory())
    until(Delivery.objects.filter(state="delivered").exists)


@committed
def test_a_process_that_makes_no_passes_still_discards_its_secrets(worker, receiver, until, monkeypatch):
    monkeypatch.setattr(send, "CONFIG_TTL_SECONDS", 0.05)
    monkeypatch.setattr(loop, "SWEEP_INTERVAL_SECONDS", 0.05)
    endpoint = EndpointFactory()
    waiting(endpoint)
    claim_deliveries = loop.claim_deliveries

    def claim_in_last_pass(*args, **kwargs):
        monkeypatch.setattr(Schedule, "get_start_time", lambda _: math.inf)
        return claim_deliveries(*args, **kwargs)

    monkeypatch.setattr(loop, "claim_deliveries", claim_in_last_pass)
    running = worker()
    until(lambda: receiver.requests)
    until(lambda: not running.configs._cache._table.get().entries)


@committed_in_both
def test_an_event_does_not_wait_for_the_poll_interval_after_its_outbox_has_reconnected(
    worker, receiver, until, monkeypatch, configure
):
    configure(OUTBOX_DATABASES=["default", "second"])
    monkeypatch.setattr(loop, "_get_poll_seconds", lambda: math.inf)
    monkeypatch.setattr(loop, "SWEEP_INTERVAL_SECONDS", math.inf)
    errors = [OperationalError("The connection was closed.")]
    has_pending_entries = polling.has_pending_entries

    def fail_once(*args):
        if errors:
            raise errors.pop()
        return has_pending_entries(*args)

    monkeypatch.setattr(polling, "has_pending_entries", fail_once)
    emit_for(EndpointFactory(), using="second")
    worker()
    until(lambda: receiver.requests)


@pytest.mark.parametrize("value", [0, -1, 6, "1", True, float("nan")])
def test_an_invalid_poll_interval_is_reported(settings, value):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "POLL_INTERVAL_SECONDS": value}
    assert "must be a number from 0.01 to 5" in str(conf.load()[1])
