"""A success may wait to be recorded, but only if no other delivery depends on it."""

import random
import time
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from django.db import connection

from tests.support.actions.fixtures import network
from tests.support.pipeline.driving import (
    ALIAS,
    claim,
    committed,
    send_group,
    send_without_recording,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK, TIMEOUT, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import endpoints
from webhooks_app.exceptions import Conflict
from webhooks_app.models import Delivery, EndpointState, OutboxEntry
from webhooks_app.pipeline.sending import in_flight
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker import inline
from webhooks_app.worker import recorder as recorder_module
from webhooks_app.worker.recorder import MAX_WAITING_RESULTS, Recorder

__all__ = ["network"]

pytestmark = [committed, pytest.mark.usefixtures("receiver")]

NEW_URL = "https://other.customer.com/in"


def send_events(endpoint, count=1):
    waiting(endpoint, count)
    return send_without_recording(endpoint)[0]


def get_longest_wait(sent, quiet_seconds=0):
    record_at = sent.get_record_time(sent.first_result_at - quiet_seconds)
    return max(0, round(record_at - sent.first_result_at, 3))


@pytest.mark.parametrize(
    ("fields", "count", "response", "seconds"),
    [
        ({}, 1, OK, 0.9),
        ({}, 24, OK, 0.9),
        ({}, 25, OK, 0.1),
        ({"max_in_flight": 10}, 5, OK, 0),
        ({"max_in_flight": 1}, 1, OK, 0),
        ({"ordering": "fifo"}, 1, OK, 0),
        ({"receipts": True}, 1, OK, 0.1),
        ({"state__consecutive_failures": 1}, 1, OK, 0.1),
        ({}, 1, reply(500), 0.1),
        ({}, 1, reply(410), 0.1),
        ({}, 1, TIMEOUT, 0.1),
        ({}, 1, reply(200, duration_ms=2_000), 0.1),
        ({"policy": "svix"}, 1, reply(200, webhook_delivery="disable"), 0.1),
    ],
)
def test_how_long_a_result_waits(receiver, fields, count, response, seconds):
    endpoint = EndpointFactory(state__window=100, **fields)
    receiver.always(endpoint, response)
    assert get_longest_wait(send_events(endpoint, count)) == seconds


@pytest.mark.parametrize(("quiet_seconds", "seconds"), [(0.5, 0.4), (0.9, 0), (60, 0)])
def test_success_waits_only_after_a_recent_recording(quiet_seconds, seconds):
    sent = send_events(EndpointFactory(state__window=100))
    assert get_longest_wait(sent, quiet_seconds) == seconds


@pytest.mark.pg
@pytest.mark.parametrize(
    ("response", "is_recorded", "is_changed"),
    [(OK, True, True), (reply(500), True, False), (OK, False, False)],
)
def test_url_change_waits_for_an_unrecorded_success(receiver, monkeypatch, response, is_recorded, is_changed):
    endpoint = EndpointFactory(state__window=100)
    receiver.always(endpoint, response)
    sent = send_events(endpoint)
    sleeps = []

    def sleep(seconds):
        sleeps.append(seconds)
        if is_recorded and sum(sleeps) >= in_flight.MAX_SUCCESS_DELAY_SECONDS:
            sent.record(ALIAS)

    monkeypatch.setattr(time, "sleep", sleep)
    with nullcontext() if is_changed else pytest.raises(Conflict, match="still pending"):
        endpoints.update(endpoint, url=NEW_URL)
    endpoint.refresh_from_db()
    assert (endpoint.url == NEW_URL) == is_changed
    assert sum(sleeps) < 1.5


def test_url_change_does_not_wait_for_a_backlog(monkeypatch):
    endpoint = EndpointFactory(state__window=100)
    send_events(endpoint)
    waiting(endpoint, 1)
    monkeypatch.setattr(time, "sleep", lambda seconds: pytest.fail("The update waited."))
    with pytest.raises(Conflict, match="still pending"):
        endpoints.update(endpoint, url=NEW_URL)


def test_burst_ends_the_wait_of_its_own_endpoints_successes():
    busy = EndpointFactory(state__window=100)
    leases = [send_events(busy), send_events(EndpointFactory(state__window=100)), send_events(busy, 30)]
    recorder = Recorder(ALIAS)
    for lease in leases:
        recorder.add(lease)
    assert list(map(get_longest_wait, leases)) == [0.1, 0.9, 0.1]


def test_many_successes_do_not_wait():
    recorder = Recorder(ALIAS)
    for _ in range(5):
        recorder.add(send_events(EndpointFactory(state__window=100), MAX_WAITING_RESULTS // 5))
    assert len(recorder.record_due_results()) == 5
    assert recorder.is_empty


def test_waiting_success_reveals_a_rate_limiter(receiver):
    endpoint = EndpointFactory(state__window=100)
    recorder = Recorder(ALIAS)
    recorder.add(send_events(endpoint))
    receiver.always(endpoint, reply(503))
    recorder.add(send_events(endpoint, 20))
    recorder.record_due_results()
    state = EndpointState.objects.get()
    assert (state.window, state.hold_until is not None) == (50, True)


@pytest.mark.parametrize(
    ("statuses", "recording_order", "failures"),
    [
        ((200, 500, 500), (1, 2, 0), 2),
        ((200, 429), (1, 0), 1),
        ((500, 200), (0, 1), 0),
        ((500, 200, 500), (2, 0, 1), 0),
    ],
)
def test_late_success_ends_only_failures_that_began_before_it(receiver, statuses, recording_order, failures):
    endpoint = EndpointFactory(state__window=100)
    receiver.script(endpoint, *map(reply, statuses))
    leases = [send_events(endpoint) for _ in statuses]
    for index in recording_order:
        leases[index].record(ALIAS)
    state = EndpointState.objects.get()
    assert (state.consecutive_failures, state.window) == (failures, 50 if 429 in statuses else 100)


@pytest.mark.skipif(connection.vendor != "sqlite", reason="only SQLite lacks row locks")
def test_successes_do_not_wait_on_sqlite(worker, until, monkeypatch):
    monkeypatch.setattr(in_flight, "MAX_SUCCESS_DELAY_SECONDS", 3_600)
    endpoint = EndpointFactory(state__window=100)
    running = worker()
    for _ in range(2):
        emit_for(endpoint)
        running.wake()
        until(lambda: Delivery.objects.filter(state="delivered").count() == OutboxEntry.objects.count())
    assert Delivery.objects.filter(state="delivered").count() == 2


def test_stopping_worker_records_its_successes(worker, receiver, until, monkeypatch):
    monkeypatch.setattr(in_flight, "MAX_SUCCESS_DELAY_SECONDS", 3_600)
    endpoint = EndpointFactory(state__window=100)
    emit_for(endpoint)
    running = worker()
    until(lambda: Delivery.objects.filter(state="delivered").exists())
    emit_for(endpoint, 3)
    running.wake()
    until(lambda: len(receiver.requests) == 4)
    assert running.drain(TIMEOUT_SECONDS)
    assert Delivery.objects.filter(state="delivered").count() == 4


@pytest.mark.parametrize("workers", [1, 3])
@pytest.mark.parametrize(
    ("per_second", "response_seconds"), [(1, 0.1), (10, 0.9), (30, 0.1), (100, 0.4), (200, 0.0), (200, 0.2)]
)
def test_steady_traffic_never_waits_for_the_concurrency_limit(
    monkeypatch, configure, per_second, response_seconds, workers
):
    """The workers make a pass every 100 ms of simulated time, which must claim every event so far."""
    configure(TENANT_RATE_LIMIT=None, HOST_RATE_LIMIT=None)
    now = time.monotonic()
    for module in (in_flight, recorder_module):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now))
    endpoint = EndpointFactory(state__window=100)
    generator = random.Random(per_second)
    recorders = [Recorder(ALIAS) for _ in range(workers)]
    configs = ConfigCache()
    unanswered = []
    for step in range(20):
        now += 0.101
        while unanswered and unanswered[0].sent_at + response_seconds <= now:
            sending = unanswered.pop(0)
            for group in sending.lease.groups:
                send_group(sending, group, configs)
        for recorder in recorders:
            recorder.record_due_results()
        count = (step + 1) * per_second // 10 - step * per_second // 10
        if count:
            emit_for(endpoint, count)
            inline.fan_out()
            lease = claim(endpoint)
            assert len(lease.groups) == count
            unanswered.append(in_flight.prepare_sending(ALIAS, lease, configs))
            generator.choice(recorders).add(unanswered[-1])
    assert Delivery.objects.filter(state="delivered").exists()
