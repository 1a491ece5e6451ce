"""The worker leases and records in one thread, sends concurrently, and does not wait for slow requests."""

import resource
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.db import transaction

from tests.support.pipeline.driving import check_invariants, claim, committed, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Wakes
from tests.support.pipeline.receiver import OK, Receiver, headers_of, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, Event
from webhooks_app.net.request import Request
from webhooks_app.pipeline.scheduling.admission import MAX_REQUESTS_PER_ENDPOINT
from webhooks_app.worker import loop, polling, process, senders
from webhooks_app.worker.loop import Worker
from webhooks_app.worker.throttle import THROTTLED_BULK_LIMIT, BulkThrottle

pytestmark = committed
GetWorker = Callable[[], Worker]
Until = Callable[..., None]
Configure = Callable[..., None]


class BlockingReceiver:
    """A receiver that blocks requests until they are released, individually or all together."""

    def __init__(self) -> None:
        self.opened = threading.Event()
        self.arrived = threading.Semaphore(0)
        self.permits = threading.Semaphore(0)
        self.count = 0

    def __call__(self, request: Request) -> AttemptResult:
        self.count += 1
        self.arrived.release()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not self.opened.is_set() and not self.permits.acquire(timeout=0.02):
            assert time.monotonic() < deadline
        return OK


@pytest.fixture
def blocking_receiver() -> Iterator[BlockingReceiver]:
    instance = BlockingReceiver()
    yield instance
    instance.opened.set()


def delivered(*endpoints: Endpoint) -> int:
    rows = Delivery.objects.filter(state="delivered")
    return (rows.filter(endpoint__in=endpoints) if endpoints else rows).count()


def claimed() -> int:
    return Delivery.objects.filter(lease_token__isnull=False).count()


def bulk_work(endpoint: Endpoint, count: int) -> list[Delivery]:
    created = waiting(endpoint, count)
    Delivery.objects.filter(endpoint=endpoint).update(priority=Delivery.Priority.BULK)
    return created


def test_one_wakeup_sends_and_records_everything(worker: GetWorker, receiver: Receiver, until: Until):
    endpoints = [EndpointFactory(max_in_flight=8) for _ in range(3)]
    for endpoint in endpoints:
        waiting(endpoint, 60)
    worker().wake()
    until(lambda: delivered() == 180)
    assert all(len(receiver.to(endpoint)) == 60 for endpoint in endpoints)
    check_invariants()


def test_running_worker_finds_new_work_by_polling(
    worker: GetWorker, receiver: Receiver, wakes: Wakes, until: Until
):
    """The wake-up message can be lost or delayed."""
    worker()
    endpoint = EndpointFactory()
    waiting(endpoint)
    emit_for(endpoint)
    until(lambda: delivered() == 2)


def test_worker_delivers_operational_events(worker: GetWorker, receiver: Receiver, until: Until):
    gone, listener = EndpointFactory(), EndpointFactory(tenant_id=None, events=["webhook.disabled"])
    receiver.always(gone, reply(410))
    worker()
    emit_for(gone)
    until(lambda: delivered(listener) == 1)


def test_a_retry_is_sent_when_it_is_due(worker: GetWorker, receiver: Receiver, until: Until):
    endpoint = EndpointFactory(policy_overrides={"waits": [1], "jitter": 0})
    receiver.script(endpoint, reply(500))
    started_at = time.monotonic()
    worker()
    emit_for(endpoint)
    until(lambda: delivered() == 1)
    assert time.monotonic() - started_at >= 1


@pytest.mark.once
def test_hanging_endpoints_do_not_hold_up_a_healthy_one(
    worker: GetWorker, receiver: Receiver, blocking_receiver: BlockingReceiver, until: Until
):
    for _ in range(4):
        slow = EndpointFactory()
        receiver.always(slow, blocking_receiver)
        waiting(slow, 20)
    healthy = EndpointFactory()
    worker()
    emit_for(healthy, 20)
    until(lambda: len(receiver.to(healthy)) == 20)
    assert blocking_receiver.count <= 16
    blocking_receiver.opened.set()
    until(lambda: delivered() == 100)
    check_invariants()


def test_hanging_endpoints_use_at_most_half_of_slots(
    worker: GetWorker,
    receiver: Receiver,
    blocking_receiver: BlockingReceiver,
    until: Until,
    configure: Configure,
):
    configure(SENDER_THREADS=4, MAX_SENDER_THREADS=8)
    for endpoint in EndpointFactory.create_batch(4):
        receiver.always(endpoint, blocking_receiver)
        waiting(endpoint, 4)
    worker().wake()
    until(lambda: blocking_receiver.count == 4)
    healthy = EndpointFactory(state__window=8)
    emit_for(healthy, 10)
    until(lambda: len(receiver.to(healthy)) == 10)
    assert blocking_receiver.count == 4


@pytest.mark.once
@pytest.mark.parametrize("window", [1_000, 4])
def test_tenant_with_hanging_receivers_leaves_slots_for_others(
    worker: GetWorker,
    receiver: Receiver,
    blocking_receiver: BlockingReceiver,
    configure: Configure,
    until: Until,
    window: int,
):
    """This holds for any number of endpoints, even if they previously earned a high concurrency limit."""
    configure(MAX_SENDER_THREADS=40)
    hanging = EndpointFactory.create_batch(20, tenant_id="acme", max_in_flight=1_000, state__window=window)
    known, new = EndpointFactory(state__window=100), EndpointFactory()
    for endpoint in hanging:
        receiver.always(endpoint, blocking_receiver)
    worker()
    emit_for("acme", 10)
    until(lambda: len(receiver.requests) >= 14)
    for endpoint in (known, new):
        refs = emit_for(endpoint, 5)
        until(lambda endpoint=endpoint, refs=refs: len(receiver.ids(endpoint)) == len(refs))


def test_endpoints_without_free_slot_cause_no_busy_loop(
    worker: GetWorker,
    receiver: Receiver,
    blocking_receiver: BlockingReceiver,
    until: Until,
    configure: Configure,
    monkeypatch: pytest.MonkeyPatch,
):
    configure(SENDER_THREADS=1, MAX_SENDER_THREADS=2)
    leases, real = [], loop.claim_deliveries

    def claim(*args: Any, **options: Any) -> Any:
        leases.append(1)
        return real(*args, **options)

    monkeypatch.setattr(loop, "claim_deliveries", claim)
    for endpoint in EndpointFactory.create_batch(3):
        receiver.always(endpoint, blocking_receiver)
        waiting(endpoint, 2)
    started_at = time.monotonic()
    worker().wake()
    until(lambda: blocking_receiver.count == 1)
    time.sleep(0.5)
    assert len(leases) < 5 + 20 * (time.monotonic() - started_at)
    assert blocking_receiver.count == 1


def test_worker_leases_no_more_than_free_slots(
    worker: GetWorker,
    receiver: Receiver,
    blocking_receiver: BlockingReceiver,
    configure: Configure,
    until: Until,
    monkeypatch: pytest.MonkeyPatch,
):
    configure(SENDER_THREADS=2, MAX_SENDER_THREADS=4)
    polls, real = [], polling.poll_database
    monkeypatch.setattr(polling, "poll_database", lambda *args: polls.append(1) or real(*args))
    endpoint = EndpointFactory(state__window=100)
    waiting(endpoint, 10)
    receiver.always(endpoint, blocking_receiver)
    worker()
    until(lambda: claimed() == 4)
    enough = len(polls) + 3
    until(lambda: len(polls) >= enough)
    assert claimed() == 4


def test_endpoint_at_concurrency_limit_gets_no_more_requests(
    worker: GetWorker, receiver: Receiver, blocking_receiver: BlockingReceiver, until: Until
):
    endpoint = EndpointFactory(state__window=3)
    waiting(endpoint, 5)
    receiver.always(endpoint, blocking_receiver)
    worker().wake()
    until(lambda: blocking_receiver.count == 3)
    assert not claim(endpoint).deliveries


def test_other_endpoints_are_served_between_batches_of_busy_endpoint(
    worker: GetWorker, receiver: Receiver, until: Until, blocking_receiver: BlockingReceiver
):
    many, few = EndpointFactory(max_in_flight=1), EndpointFactory()
    receiver.always(many, blocking_receiver)
    waiting(many, 3)
    worker().wake()
    assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    emit_for(few)
    until(lambda: delivered(few) == 1)
    blocking_receiver.permits.release(3)
    until(lambda: delivered(many) == 3)


def test_new_delivery_is_sent_while_earlier_lease_is_in_flight(
    worker: GetWorker, receiver: Receiver, until: Until, blocking_receiver: BlockingReceiver
):
    endpoint = EndpointFactory(state__window=100)
    receiver.always(endpoint, blocking_receiver)
    waiting(endpoint, MAX_REQUESTS_PER_ENDPOINT)
    worker().wake()
    for _ in range(MAX_REQUESTS_PER_ENDPOINT):
        assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    emit_for(endpoint, 3)
    for _ in range(3):
        assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    blocking_receiver.opened.set()
    until(lambda: delivered(endpoint) == MAX_REQUESTS_PER_ENDPOINT + 3)


@pytest.fixture
def bulk_throttle(monkeypatch: pytest.MonkeyPatch) -> BulkThrottle:
    """Provide the throttle of the worker that the test starts later."""
    throttle = BulkThrottle()
    monkeypatch.setattr(loop, "BulkThrottle", lambda: throttle)
    return throttle


def test_live_work_is_sent_while_bulk_work_is_throttled(
    bulk_throttle: BulkThrottle, worker: GetWorker, receiver: Receiver, until: Until
):
    endpoint = EndpointFactory(state__window=100)
    bulk_throttle.record_live_traffic()
    bulk = bulk_work(endpoint, 2 * THROTTLED_BULK_LIMIT + 1)
    live = waiting(endpoint, 60)
    worker().wake()
    until(lambda: delivered(endpoint) == len(bulk) + len(live))
    sent = [headers_of(each)["webhook-id"] for each in receiver.to(endpoint)]
    early = {each.event.public_id for each in bulk} & set(sent[:MAX_REQUESTS_PER_ENDPOINT])
    assert len(early) <= THROTTLED_BULK_LIMIT, "a tenth of the first lease at most"


@pytest.mark.parametrize("latency_ms", [600, 5_000])
def test_a_slow_receiver_leaves_the_bulk_slots_to_others(
    latency_ms, bulk_throttle, worker, receiver, until, blocking_receiver
):
    slow = EndpointFactory(state__window=100, state__latency_ms=latency_ms)
    receiver.always(slow, blocking_receiver)
    bulk_work(slow, 2 * THROTTLED_BULK_LIMIT)
    bulk_throttle.record_live_traffic()
    worker().wake()
    for _ in range(THROTTLED_BULK_LIMIT):
        assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    fast = EndpointFactory(tenant_id="another")
    bulk_work(fast, 3)
    worker().wake()
    until(lambda: delivered(fast) == 3)
    assert bulk_throttle.has_live_traffic
    blocking_receiver.opened.set()
    until(lambda: delivered(slow) == 2 * THROTTLED_BULK_LIMIT)


def test_recoveries_to_slow_receivers_leave_half_of_the_slots_to_live_traffic(
    bulk_throttle, worker, receiver, until, blocking_receiver
):
    for tenant_id in "abc":
        slow = EndpointFactory(tenant_id=tenant_id, state__window=100, state__latency_ms=600)
        receiver.always(slow, blocking_receiver)
        bulk_work(slow, 50)
    bulk_throttle.record_live_traffic()
    worker().wake()
    until(claimed)
    assert THROTTLED_BULK_LIMIT < claimed() <= worker().senders.max_requests // 2
    blocking_receiver.opened.set()
    until(lambda: delivered() == 150)


def test_a_recovery_does_not_fill_the_queue_of_a_slow_receiver(
    bulk_throttle, worker, receiver, until, blocking_receiver
):
    slow = EndpointFactory(state__window=100, state__latency_ms=600)
    receiver.always(slow, blocking_receiver)
    bulk_work(slow, 30)
    bulk_throttle.record_live_traffic()
    worker().wake()
    until(claimed)
    emit_for(slow)
    worker().wake()
    until(lambda: claimed() > THROTTLED_BULK_LIMIT)
    assert claimed() == THROTTLED_BULK_LIMIT + 1
    blocking_receiver.opened.set()
    until(lambda: delivered() == 31)


@pytest.mark.parametrize(("live", "maximum"), [(False, 60), (True, THROTTLED_BULK_LIMIT)])
def test_live_traffic_limits_bulk_requests_in_flight(
    live: bool,
    maximum: int,
    bulk_throttle: BulkThrottle,
    worker: GetWorker,
    receiver: Receiver,
    until: Until,
    blocking_receiver: BlockingReceiver,
):
    endpoint = EndpointFactory(state__window=100)
    receiver.always(endpoint, blocking_receiver)
    bulk_work(endpoint, 60)
    if live:
        bulk_throttle.record_live_traffic()
    worker().wake()
    for _ in range(maximum):
        assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    assert claimed() == maximum
    blocking_receiver.opened.set()
    until(lambda: delivered(endpoint) == 60)


@pytest.mark.parametrize("live", [False, True])
def test_worker_detects_live_traffic_from_its_deliveries(
    live: bool, worker: GetWorker, receiver: Receiver, until: Until
):
    endpoint = EndpointFactory()
    waiting(endpoint) if live else bulk_work(endpoint, 1)
    worker().wake()
    until(lambda: delivered(endpoint) == 1)
    assert worker().bulk_throttle.has_live_traffic is live


@pytest.mark.pg
def test_locked_row_does_not_block_other_endpoints(worker: GetWorker, receiver: Receiver, until: Until):
    busy, free = EndpointFactory(), EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint, 2)
    with transaction.atomic():
        EndpointState.objects.select_for_update().get(pk=busy.pk)
        worker().wake()
        until(lambda: len(receiver.to(free)) == 2)
        assert not receiver.to(busy)
    until(lambda: len(receiver.to(busy)) == 2)


def test_drain_releases_unsent_and_records_in_flight_deliveries(
    worker: GetWorker,
    receiver: Receiver,
    blocking_receiver: BlockingReceiver,
    configure: Configure,
    monkeypatch: pytest.MonkeyPatch,
):
    configure(SENDER_THREADS=2, MAX_SENDER_THREADS=10)
    monkeypatch.setattr(senders, "SLOW_REQUEST_SECONDS", 60)
    endpoint = EndpointFactory(state__window=8)
    waiting(endpoint, 8)
    receiver.always(endpoint, blocking_receiver)
    worker().wake()
    for _ in range(2):
        assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    assert claimed() == 8
    worker().stop()
    blocking_receiver.opened.set()
    assert loop.shut_down(TIMEOUT_SECONDS)
    assert delivered() == blocking_receiver.count == 2
    left = Delivery.objects.filter(state="pending")
    assert set(left.values_list("attempts", "lapses", "lease_token")) == {(0, 0, None)}
    check_invariants()


def test_drain_respects_timeout_and_starts_no_requests(
    worker: GetWorker, receiver: Receiver, blocking_receiver: BlockingReceiver
):
    hanging, other = EndpointFactory(), EndpointFactory()
    receiver.always(hanging, blocking_receiver)
    waiting(hanging)
    worker().wake()
    assert blocking_receiver.arrived.acquire(timeout=TIMEOUT_SECONDS)
    assert not loop.shut_down(0.05)
    waiting(other)
    assert loop.running.present is not None
    loop.running.present.wake()
    blocking_receiver.opened.set()
    assert loop.shut_down(TIMEOUT_SECONDS)
    assert delivered(hanging) == 1
    assert not receiver.to(other)


def test_worker_can_restart_after_drain(worker: GetWorker, receiver: Receiver, until: Until):
    first = worker()
    assert worker() is first
    assert loop.shut_down(TIMEOUT_SECONDS)
    first.wake()
    emit_for(EndpointFactory())
    until(lambda: delivered() == 1)
    assert worker() is not first


def test_no_thread_is_left_behind(worker: GetWorker, receiver: Receiver, until: Until):
    worker()
    emit_for(EndpointFactory(state__window=50), 40)
    until(lambda: delivered() == 40)
    assert loop.shut_down(TIMEOUT_SECONDS)
    ours = {"webhooks-worker", "webhooks-sender"}
    until(lambda: not ours & {each.name for each in threading.enumerate()})


def test_worker_raises_open_file_limit(monkeypatch: pytest.MonkeyPatch):
    """A worker keeps thousands of connections open, and many systems default to a limit of 1,024."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1_024), hard))
        process.raise_file_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == min(hard, 65_536)
        monkeypatch.setattr(process, "MAX_OPEN_FILES", hard + 1)
        monkeypatch.setattr(process.resource, "getrlimit", lambda _: (1_024, resource.RLIM_INFINITY))
        process.raise_file_limit()  # The worker starts even if the system rejects the new limit.
        monkeypatch.undo()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_worker_falls_back_to_ordinary_connections(
    worker: GetWorker, receiver: Receiver, monkeypatch: pytest.MonkeyPatch, until: Until
):
    def refuse(*_: Any) -> None:
        raise RuntimeError("another kind of connection")

    monkeypatch.setattr(process, "dedicate_connection", refuse)
    worker()
    emit_for(EndpointFactory())
    until(lambda: delivered() == 1)


def test_events_without_a_subscriber_end_without_a_delivery(worker: GetWorker, until: Until):
    worker()
    (ref,) = emit_for("acme")
    until(lambda: Event.objects.filter(public_id=ref.id, fanned_out_at__isnull=False).exists())
    assert not Delivery.objects.exists()


@pytest.mark.usefixtures("receiver")
def test_worker_with_one_sender_thread_delivers(
    worker: Callable[[], Worker], until: Callable[..., None], configure: Callable[..., None]
):
    configure(SENDER_THREADS=1, MAX_SENDER_THREADS=1)
    endpoint = EndpointFactory()
    waiting(endpoint)
    worker().wake()
    until(lambda: Attempt.objects.exists())
