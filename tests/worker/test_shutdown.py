"""A graceful shutdown finishes queued work without a busy loop."""

import threading
import time
from typing import Any

from tests.support.pipeline.driving import committed
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import on_event, tasks
from webhooks_app.models import Delivery, Event
from webhooks_app.worker import listener_calls, loop

pytestmark = committed


def test_queued_listener_calls_run_before_exit(worker: Any, until: Any):
    running, called = worker(), []

    @on_event()
    def slow(event: Any) -> None:
        until(lambda: not running.is_alive)
        time.sleep(0.01)
        called.append(event.event_id)

    events = emit_for("acme", 20)
    until(Event.objects.exists)
    tasks.drain()
    assert called == [event.id for event in events]


def test_next_workers_make_the_remaining_calls_once(worker, until, receiver, monkeypatch):
    monkeypatch.setattr(listener_calls, "SHUTDOWN_SECONDS", 0.0)
    resume = threading.Event()
    called = []
    on_event()(lambda event: (called.append(event.event_id), resume.wait(TIMEOUT_SECONDS)))
    events = emit_for(EndpointFactory(), 40)
    first = worker()
    until(lambda: called and Delivery.objects.filter(state="delivered").count() == 40)
    first.stop()
    until(lambda: not first.is_alive)
    resume.set()
    assert first.drain(TIMEOUT_SECONDS)
    assert len(called) == 1
    successors = [loop.Worker(), loop.Worker()]
    try:
        until(lambda: len(called) >= 40)
    finally:
        for successor in successors:
            successor.drain(TIMEOUT_SECONDS)
    assert sorted(called) == sorted(event.id for event in events)


def test_draining_worker_blocks_while_it_waits(worker: Any, until: Any, receiver: Any, monkeypatch: Any):
    endpoint, respond = EndpointFactory(), threading.Event()
    receiver.always(endpoint, lambda _: respond.wait(TIMEOUT_SECONDS) and OK)
    emit_for(endpoint)
    running = worker()
    until(lambda: receiver.requests)
    running.drain(0)
    timeouts, wait = [], running.senders.wait
    monkeypatch.setattr(running.senders, "wait", lambda seconds: timeouts.append(seconds) or wait(seconds))
    until(lambda: len(timeouts) > 5)
    shortest_wait = min(timeouts[1:])
    respond.set()
    assert running.drain(TIMEOUT_SECONDS)
    assert shortest_wait > 0
    assert Delivery.objects.get().state == "delivered"


def test_shutdown_outlasts_the_longest_allowed_request(worker: Any, configure: Any, monkeypatch: Any):
    configure(POLICY_BOUNDS={"max_total_timeout": 300})
    allowed, drain = [], loop.Worker.drain
    monkeypatch.setattr(
        loop.Worker, "drain", lambda self, seconds: allowed.append(seconds) or drain(self, seconds)
    )
    worker()
    tasks.drain()
    assert allowed == [315]
