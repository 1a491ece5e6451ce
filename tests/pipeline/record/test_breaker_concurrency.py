"""With concurrent workers, a breaker opens once, probes stay limited, and an endpoint is disabled once."""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any

import pytest
from django.db import connections
from django.utils import timezone

from tests.support.pipeline.breakers import (
    PROBES,
    breaker_of,
    changes,
    opened,
    set_state,
    state_of,
    untouched,
)
from tests.support.pipeline.driving import (
    ALIAS,
    check_invariants,
    claim,
    claim_of,
    committed,
    disabled_by,
    in_threads,
    record_with_retries,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, AuditEntry, Delivery, Endpoint, Event
from webhooks_app.net.request import Request
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.work import Lease
from webhooks_app.signals import breaker_changed, endpoint_disabled

pytestmark = [committed, pytest.mark.pg]

FAILED = reply(500)
EVERY_POLICY = pytest.mark.parametrize("policy", list(PROBES))


class Hanging:
    """A receiver that blocks requests until it is released, and counts them."""

    def __init__(self, response: AttemptResult) -> None:
        self.answer, self.go_on = response, threading.Event()
        self.lock = threading.Lock()
        self.open = self.most = 0

    def __call__(self, request: Request) -> AttemptResult:
        with self.lock:
            self.open += 1
            self.most = max(self.most, self.open)
        assert self.go_on.wait(TIMEOUT_SECONDS)
        with self.lock:
            self.open -= 1
        return self.answer


def worker(endpoint: Endpoint, stop: threading.Event) -> Callable[[], int]:
    """Return a loop that leases and sends, with one thread per request as in the worker."""

    def run() -> int:
        sent, threads = 0, []
        while not stop.is_set():
            lease = claim(endpoint)
            sent += len(lease.deliveries)
            if lease.deliveries:
                threads.append(threading.Thread(target=partial(_send, lease), daemon=True))
                threads[-1].start()
            time.sleep(0.005)
        for thread in threads:
            thread.join(TIMEOUT_SECONDS)
        return sent

    return run


def _send(lease: Lease) -> None:
    try:
        record_with_retries(send(lease))
    finally:
        connections.close_all()


@pytest.mark.slow
@EVERY_POLICY
def test_eight_workers_respect_probe_limit(policy: str, receiver: Receiver, until: Callable[..., None]):
    """Fifty deliveries are held and the receiver hangs. Only the probes are attempted."""
    endpoint = opened(policy)
    waiting(endpoint, 50)
    hanging, stop = Hanging(TIMEOUT), threading.Event()
    receiver.always(endpoint, hanging)

    def watch() -> None:
        until(lambda: hanging.open)
        time.sleep(0.3)
        hanging.go_on.set()
        until(lambda: Attempt.objects.count() >= hanging.most)
        time.sleep(0.1)
        stop.set()

    _, *sent = in_threads(watch, *[worker(endpoint, stop)] * 8)
    assert 1 <= hanging.most <= PROBES[policy]
    assert sum(sent) == len(receiver.requests) <= PROBES[policy]
    assert untouched(endpoint) == 50 - sum(sent)
    assert breaker_of(endpoint) == "open"
    check_invariants()


@EVERY_POLICY
def test_two_workers_at_threshold_open_breaker_once(policy: str, receiver: Receiver):
    """Both workers have enough failures. The second worker's results belong to the previous generation."""
    endpoint = EndpointFactory(policy=policy, state__window=100)
    waiting(endpoint, 60)
    receiver.always(endpoint, FAILED)
    received: list[str] = []

    def listen(**values: Any) -> None:
        received.append(values["state"])

    breaker_changed.connect(listen)
    try:
        records = [send(claim_of(30, endpoint)) for _ in range(2)]
        in_threads(*[partial(record_with_retries, record) for record in records])
    finally:
        breaker_changed.disconnect(listen)
    state = state_of(endpoint)
    assert (state.breaker, state.generation) == ("open", 2)
    assert (changes(endpoint), received) == (["opened"], ["open"])
    assert Attempt.objects.count() == 60
    check_invariants()


def test_one_success_among_concurrent_probes_closes_breaker_once(receiver: Receiver):
    endpoint = opened("strict")
    waiting(endpoint, 3)
    lease = claim(endpoint)
    records = [send(_part(lease, index)) for index in range(3)]
    in_threads(*[partial(record_with_retries, record) for record in records])
    assert changes(endpoint) == ["closed"]
    assert Event.objects.filter(type="webhook.recovered").count() == 1
    assert state_of(endpoint).probe_token is None
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}


def _part(lease: Lease, index: int) -> Lease:
    return replace(lease, groups=lease.groups[index : index + 1])


def test_twenty_failures_from_two_workers_disable_once(receiver: Receiver):
    """The twentieth failure disables the endpoint in either worker, even if the notification fails."""
    rule = {"auto_disable": {"failures": 20, "span": 0}}
    endpoint = EndpointFactory(policy_overrides=rule, state__window=100)
    waiting(endpoint, 21)
    receiver.always(endpoint, FAILED)

    def fail(**_: Any) -> None:
        raise RuntimeError("the host's own fault")

    endpoint_disabled.connect(fail)
    try:
        records = [send(claim_of(size, endpoint)) for size in (11, 10)]
        results = in_threads(*[partial(record_with_retries, record) for record in records])
    finally:
        endpoint_disabled.disconnect(fail)
    assert [each for result in results for each in disabled_by(result)] == [(endpoint.pk, "failing")]
    state = state_of(endpoint)
    assert (state.enabled, state.disabled_reason, state.consecutive_failures) == (False, "failing", 20)
    assert Event.objects.filter(type="webhook.disabled").count() == 1
    assert AuditEntry.objects.filter(action="webhook.disabled").count() == 1
    assert Attempt.objects.count() == 21


def test_failures_from_eight_workers_are_all_counted(receiver: Receiver):
    """Concurrent updates of the failure counter are not lost. The breaker is turned off."""
    endpoint = EndpointFactory(
        policy="strict",
        policy_overrides={"breaker": False, "auto_disable": False},
        state__window=100,
    )
    waiting(endpoint, 100)
    receiver.always(endpoint, FAILED)
    records = [send(claim_of(size, endpoint)) for size in (13, 12, 13, 12, 13, 12, 13, 12)]
    in_threads(*[partial(record_with_retries, record) for record in records])
    assert state_of(endpoint).consecutive_failures == 100
    assert set(Delivery.objects.values_list("attempts", "step")) == {(1, 1)}


@pytest.mark.slow
@EVERY_POLICY
def test_lease_waits_for_transaction_that_opens_breaker(policy: str, receiver: Receiver):
    """Whichever transaction runs second sees the changes of the first."""
    for _ in range(5):
        endpoint = EndpointFactory(policy=policy, state__window=30)
        waiting(endpoint, 30)
        receiver.always(endpoint, FAILED)
        record = send(claim(endpoint))
        waiting(endpoint, 20)
        set_state(endpoint, window=100)
        _, later = in_threads(partial(record_with_retries, record), partial(claim, endpoint))
        assert breaker_of(endpoint) == "open"
        if later.deliveries:
            assert {each.generation for each in later.deliveries} == {1}, "it left before the opening"
            record_with_retries(send(later))
        assert state_of(endpoint).generation == 2


@pytest.mark.slow
def test_concurrent_workers_lose_nothing_with_flapping_receiver(
    receiver: Receiver, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    """Eight workers send to a receiver that fails and recovers. Each event is delivered exactly once."""
    # The clock runs fifty times as fast, so an ordinary lease would expire within a second.
    monkeypatch.setattr("webhooks_app.pipeline.lease.claim.LEASE_MARGIN", timedelta(days=1))
    waits = {
        "waits": [1] * 28,
        "jitter": 0,
        "breaker": {"failures": 3, "open_seconds": 1, "probe_seconds": 1},
    }
    endpoint = EndpointFactory(policy="strict", policy_overrides=waits, state__window=100)
    waiting(endpoint, 60)
    behavior = {"dead": False}
    receiver.always(endpoint, lambda request: FAILED if behavior["dead"] else OK)
    stop = threading.Event()

    def rule() -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        for turn in count():
            behavior["dead"] = turn % 4 < 2 and turn < 40
            clock.advance(seconds=1.1)
            time.sleep(0.02)
            if not Delivery.objects.filter(state="pending").exists() or time.monotonic() > deadline:
                break
        stop.set()

    in_threads(rule, *[worker(endpoint, stop)] * 8)
    assert set(Delivery.objects.values_list("state", flat=True)) == {"delivered"}
    assert len(receiver.requests) == Attempt.objects.filter(endpoint=endpoint).count()
    assert state_of(endpoint).breaker == "closed"
    check_invariants()


def test_eight_workers_probe_once():
    endpoint = opened("strict")
    lease = in_threads(*[partial(claim_deliveries, ALIAS, Capacity(10, 10), timezone.now())] * 8)
    assert [group[0].endpoint_id for each in lease for group in each.groups] == [endpoint.pk]
    assert timezone.now() - state_of(endpoint).breaker_at < timedelta(minutes=5)
