"""A worker attends to its open requests before it starts new ones, and records results meanwhile."""

import math
import threading
from types import SimpleNamespace

import pytest

from tests.support.pipeline.driving import committed
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.models import Delivery
from webhooks_app.pipeline.sending.send import post
from webhooks_app.worker import loop, senders
from webhooks_app.worker.senders import MAX_CATCH_UP_SECONDS, CurlSenders

STEP_SECONDS = 1 / 64


class ScriptedLoop:
    """An event loop with its own clock. An iteration takes one step if it has events, and else just waits."""

    def __init__(self):
        self.now = 0.0
        self.busy_iterations = 0
        self.unsent_bytes = 0
        self.bytes_per_iteration = 0
        self.record_at = math.inf

    def run(self, seconds):
        self.unsent_bytes = max(0, self.unsent_bytes - self.bytes_per_iteration)
        is_busy = self.busy_iterations > 0
        self.busy_iterations -= is_busy
        self.now += STEP_SECONDS if is_busy else max(0.0, min(seconds, 0.125))
        return is_busy

    def count_unsent_bytes(self):
        return self.unsent_bytes


@pytest.fixture
def scripted(monkeypatch):
    scripted = ScriptedLoop()
    monkeypatch.setattr(senders, "time", SimpleNamespace(monotonic=lambda: scripted.now))
    return scripted


def catch_up(scripted, *, away_seconds=0.0):
    """Return the times at which results were recorded."""
    curl_senders = CurlSenders(scripted, 10)
    scripted.now += away_seconds
    curl_senders.wait(0.0)
    times = []
    for _ in curl_senders.catch_up(lambda: scripted.record_at):
        times.append(scripted.now)
        scripted.record_at = math.inf
    return times


@pytest.mark.parametrize(
    ("iterations", "seconds"),
    [(0, 0), (10, 10 * STEP_SECONDS), (math.inf, STEP_SECONDS + MAX_CATCH_UP_SECONDS)],
)
def test_ready_connections_are_served_for_a_limited_time(scripted, iterations, seconds):
    scripted.busy_iterations = iterations
    assert catch_up(scripted) == []
    assert scripted.now == seconds


def test_results_are_recorded_on_time_among_ready_connections(scripted):
    scripted.busy_iterations = 64
    scripted.record_at = 0.125
    assert catch_up(scripted) == [0.125]
    assert scripted.busy_iterations == 0


def test_responses_that_arrive_during_recording_do_not_postpone_the_pass(scripted):
    scripted.busy_iterations = 1
    curl_senders = CurlSenders(scripted, 10)
    curl_senders.wait(0.0)
    for _ in curl_senders.catch_up(lambda: 0.0):
        scripted.busy_iterations = 1
    assert scripted.now == 2 * STEP_SECONDS


@pytest.mark.parametrize(
    ("away_seconds", "bytes_per_iteration", "seconds"),
    [
        pytest.param(1, 1, 1, id="as long as the absence"),
        pytest.param(10, 1, MAX_CATCH_UP_SECONDS, id="limited"),
        pytest.param(1, 250, 0.375, id="until it is sent"),
        pytest.param(1, 0, 0, id="not if it hangs"),
        pytest.param(0.125, 1, 0, id="not after a short absence"),
    ],
)
def test_upload_gets_time_after_an_absence(scripted, away_seconds, bytes_per_iteration, seconds):
    scripted.unsent_bytes = 1_000
    scripted.bytes_per_iteration = bytes_per_iteration
    catch_up(scripted, away_seconds=away_seconds)
    assert scripted.now == away_seconds + seconds


def test_results_are_recorded_on_time_during_an_upload(scripted):
    scripted.unsent_bytes = 1_000
    scripted.bytes_per_iteration = 1
    scripted.record_at = 1.0625
    assert catch_up(scripted, away_seconds=1) == [1.0625]
    assert scripted.now == 2


class NeverIdleLoop:
    """An event loop that completes a request immediately, and then has events until it is released."""

    def __init__(self):
        self.released = threading.Event()
        self._has_sent = False

    def start(self, request, on_result):
        self._has_sent = True
        on_result(post(request))

    def run(self, seconds):
        return not self.released.wait(0.001) and self._has_sent

    def count_unsent_bytes(self):
        return 0

    def call(self, function):
        pass

    def close(self):
        pass


@committed
@pytest.mark.pg
def test_worker_records_a_result_although_it_never_catches_up(receiver, worker, until, monkeypatch):
    never_idle = NeverIdleLoop()
    monkeypatch.setattr(loop, "build_loop", lambda options: never_idle)
    monkeypatch.setattr(senders, "MAX_CATCH_UP_SECONDS", math.inf)
    emit_for(EndpointFactory())
    try:
        worker().wake()
        until(Delivery.objects.filter(state="delivered").exists)
    finally:
        never_idle.released.set()
