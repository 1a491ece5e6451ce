"""Concurrent fan-out, delivery, cancellation and pruning lose and duplicate nothing."""

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from django.db import connection
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    check_invariants,
    claim,
    claim_of,
    committed,
    disabled_by,
    in_threads,
    record_with_retries,
    run_pipeline,
    send,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, headers_of, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.states import CANCELLED, AttemptResult
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, Event, OutboxEntry
from webhooks_app.net.request import Request
from webhooks_app.pipeline.fan_out.batch import fan_out_batch, fan_out_operational
from webhooks_app.worker import sweep

pytestmark = [committed, pytest.mark.pg]

ENDPOINTS, ROUNDS, EVENTS = 6, 8, 8
OLD = """
INSERT INTO webhooks_app_event (public_id, type, tenant_id, environment, occurred_at, recorded_at,
  outbox_alias, outbox_id, fanned_out_at, fan_out_cursor)
SELECT 'evt_old' || n, 'order.paid', 'acme', 'live', t, t, 'default', -n, t, 0
FROM generate_series(1, 200) n, LATERAL (SELECT now() - interval '40 days' AS t) d;
INSERT INTO webhooks_app_delivery (endpoint_id, event_id, state, priority, attempts, step, deferrals, lapses,
  position, last_error, occurred_at, created_at, finished_at)
SELECT %s, id, 'delivered', 0, 0, 0, 0, 0, id, '', occurred_at, occurred_at, occurred_at
FROM webhooks_app_event WHERE public_id LIKE 'evt_old%%'
"""


class Mixed:
    """An unreliable receiver that accepts three quarters of its requests."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.open: Counter[tuple[str, str]] = Counter()
        self.overlaps = 0

    def __call__(self, request: Request) -> AttemptResult:
        key = (request.url, headers_of(request)["webhook-id"])
        with self.lock:
            self.open[key] += 1
            self.overlaps += self.open[key] > 1
        time.sleep(random.uniform(0, 0.003))
        with self.lock:
            self.open[key] -= 1
        return random.choice([OK] * 6 + [reply(500), TIMEOUT])


class Workload:
    """Threads that run until all events are emitted and processed."""

    def __init__(self, endpoints: list[Endpoint]) -> None:
        self.endpoints = endpoints
        self.emitted = threading.Event()
        self.deadline = time.monotonic() + TIMEOUT_SECONDS

    def busy(self) -> bool:
        if time.monotonic() > self.deadline:
            return False
        waits = OutboxEntry.objects.filter(dispatched_at__isnull=True).exists()
        return not self.emitted.is_set() or waits or Delivery.objects.filter(state="pending").exists()

    def emit(self) -> None:
        for _ in range(ROUNDS):
            emit_for("acme", EVENTS, owner=("crowd", "1"))
            time.sleep(0.005)
        self.emitted.set()

    def fan_out(self) -> None:
        while self.busy():
            fan_out_batch(ALIAS, ALIAS)
            fan_out_operational(ALIAS)

    def deliver(self) -> None:
        while self.busy():
            lease = claim(*random.sample(self.endpoints, 3))
            if lease.deliveries:
                record_with_retries(send(lease))

    def cancel(self) -> None:
        while self.busy():
            endpoint = random.choice(self.endpoints[:2])
            keys = list(
                Delivery.objects.filter(endpoint=endpoint, state="pending").values_list("pk", flat=True)
            )
            finish_pending_batch(endpoint.pk, FinalState(CANCELLED, ""), only=keys[:2])
            time.sleep(0.01)

    def look(self) -> None:
        while self.busy():
            prune(batch=20)
            sweep.run_sweep(ALIAS)
            time.sleep(0.01)


@pytest.mark.slow
def test_all_pipeline_steps_run_concurrently_without_deadlock_or_lost_update(
    receiver: Receiver, clock: Clock, caplog: pytest.LogCaptureFixture
):
    """Run two fan-out threads, four delivery threads, cancellation, pruning and the periodic sweep."""
    waits = {"waits": [1] * 20, "jitter": 0}
    endpoints = EndpointFactory.create_batch(
        ENDPOINTS, tenant_id="acme", max_in_flight=7, policy_overrides=waits, state__window=7
    )
    mixed = Mixed()
    for endpoint in endpoints:
        receiver.always(endpoint, mixed)
    with connection.cursor() as cursor:
        cursor.execute(OLD, [endpoints[0].pk])
    workload = Workload(endpoints)
    functions: list[Callable[[], Any]] = [
        workload.emit,
        workload.fan_out,
        workload.fan_out,
        workload.cancel,
        workload.look,
    ]
    with caplog.at_level("INFO", "webhooks_app.pipeline"):
        in_threads(*functions, *[workload.deliver] * 4)
    clock.advance(minutes=1)
    for _ in range(25):
        run_pipeline()
        clock.advance(seconds=2)
    events = Event.objects.filter(public_id__startswith="evt_0")
    assert events.count() == ROUNDS * EVENTS
    assert Delivery.objects.count() == ROUNDS * EVENTS * ENDPOINTS
    assert list(events.order_by("id").values_list("sequence", flat=True)) == list(
        range(1, 1 + ROUNDS * EVENTS)
    )
    ends = Counter(Delivery.objects.values_list("state", flat=True))
    assert set(ends) <= {"delivered", "cancelled"}
    assert not Delivery.objects.filter(endpoint__in=endpoints[2:]).exclude(state="delivered").exists()
    check_invariants()
    check_requests(receiver)
    assert mixed.overlaps == 0
    assert not Event.objects.filter(public_id__startswith="evt_old").exists()
    assert not [line for line in caplog.messages if "DeadlockDetected" in line]


def check_requests(receiver: Receiver) -> None:
    """Assert that the recorded attempts match the requests exactly."""
    created = Counter((request.url, headers_of(request)["webhook-id"]) for request in receiver.requests)
    kept = Counter(Attempt.objects.values_list("url", "event_id"))
    assert created == kept


def test_many_workers_at_the_threshold_disable_once(receiver: Receiver):
    endpoint = EndpointFactory(
        state__window=100,
        state__consecutive_failures=85,
        state__first_failure_at=timezone.now() - timedelta(hours=25),
    )
    receiver.always(endpoint, reply(500))
    emit_for(endpoint, 80)
    run_fan_out()
    records = [send(claim_ten(endpoint)) for _ in range(8)]
    results = in_threads(*[partial(record_with_retries, record) for record in records])
    assert sum(len(disabled_by(each)) for each in results) == 1
    state = EndpointState.objects.get()
    assert (state.enabled, state.disabled_reason, state.generation) == (False, "failing", 2)
    assert 100 <= state.consecutive_failures < 110
    assert Event.objects.filter(type="webhook.disabled").count() == 1
    assert Attempt.objects.count() == 80


def run_fan_out() -> None:
    while fan_out_batch(ALIAS, ALIAS).has_more:
        pass


def claim_ten(endpoint: Endpoint) -> Any:
    lease = claim_of(10, endpoint)
    assert len(lease.deliveries) == 10
    return lease
