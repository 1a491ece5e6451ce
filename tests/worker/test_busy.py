"""A process that is busy with a large lease leaves further work to the other processes."""

import math
from types import SimpleNamespace

import pytest

from tests.support.pipeline.driving import ALIAS, claim, committed, send_group, waiting
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.models import EndpointState
from webhooks_app.pipeline.sending import in_flight
from webhooks_app.pipeline.sending.in_flight import LARGE_LEASE_SIZE, ResultsNotRecordedError, prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.worker import recorder as recording
from webhooks_app.worker.recorder import Recorder

pytestmark = [committed, pytest.mark.usefixtures("receiver")]


def list_busy_states(monkeypatch, count, response_seconds):
    """Send a lease whose responses arrive at an interval. Return whether it was busy just before each."""
    endpoint = EndpointFactory()
    EndpointState.objects.update(window=endpoint.max_in_flight)
    waiting(endpoint, count)
    lease = claim(endpoint)
    now = lease.monotonic_start
    monkeypatch.setattr(in_flight, "time", SimpleNamespace(monotonic=lambda: now))
    configs = ConfigCache()
    sending = prepare_sending(ALIAS, lease, configs)
    recorder = Recorder(ALIAS)
    recorder.add(sending)
    states = []
    for group in lease.groups:
        now += response_seconds
        states.append(recorder.get_busy_time() > now)
        send_group(sending, group)
    assert recorder.get_busy_time() == -math.inf
    return states


@pytest.mark.parametrize(
    ("count", "response_seconds", "busy_count"),
    [
        pytest.param(LARGE_LEASE_SIZE, 0.001, LARGE_LEASE_SIZE, id="while results keep arriving"),
        pytest.param(LARGE_LEASE_SIZE, 0.008, 12, id="for at most 100 ms"),
        pytest.param(LARGE_LEASE_SIZE, 0.02, 0, id="not while it waits for the receiver"),
        pytest.param(LARGE_LEASE_SIZE - 1, 0.001, 0, id="not with a small lease"),
    ],
)
def test_process_is_busy(monkeypatch, count, response_seconds, busy_count):
    states = list_busy_states(monkeypatch, count, response_seconds)
    assert states == [True] * busy_count + [False] * (count - busy_count)


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize(
    ("record_seconds", "busy_count"),
    [
        pytest.param(0.12, 6, id="for the rest of the 100 ms"),
        pytest.param(0.18, 2, id="until the lease is 250 ms old"),
        pytest.param(0.25, 0, id="not after waiting for a locked row"),
    ],
)
def test_time_spent_recording_does_not_count(monkeypatch, record_seconds, busy_count, fails):
    """Otherwise, a process with two leases would replace each as soon as it has recorded it."""
    endpoint = EndpointFactory()
    EndpointState.objects.update(window=endpoint.max_in_flight)
    waiting(endpoint, 2 * LARGE_LEASE_SIZE)
    leases = [claim(endpoint), claim(endpoint)]
    now = leases[-1].monotonic_start
    for module in (in_flight, recording):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: now))

    def record_slowly(alias, ready):
        nonlocal now
        now += record_seconds
        if fails:
            raise ResultsNotRecordedError
        return in_flight.record_leases(alias, ready)

    monkeypatch.setattr(recording, "record_leases", record_slowly)
    configs, recorder = ConfigCache(), Recorder(ALIAS)
    first, second = (prepare_sending(ALIAS, lease, configs) for lease in leases)
    recorder.add(first)
    recorder.add(second)
    for group in first.lease.groups:
        now += 0.001
        send_group(first, group)
    assert recorder.record_due_results()

    states = []
    for group in second.lease.groups:
        now += 0.008
        states.append(recorder.get_busy_time() > now)
        send_group(second, group)
    assert states == [True] * busy_count + [False] * (LARGE_LEASE_SIZE - busy_count)
