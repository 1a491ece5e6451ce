"""A worker admits large requests by their memory. `tests/large_events` measures real workers."""

from collections import Counter
from dataclasses import replace

import pytest

from tests.support.pipeline.driving import (
    ALIAS,
    attempt,
    claim,
    claimed,
    due_endpoint_ids,
    keys_of,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.core.batches import MAX_ARRAY_BYTES
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, EndpointState, Event, OutboxEntry
from webhooks_app.pipeline.events.copies import build_copy
from webhooks_app.pipeline.lease import choice
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.memory import count_extra_bytes
from webhooks_app.pipeline.scheduling.admission import DEFAULT_SLOTS, INCLUDED_BYTES, Capacity, MemoryBudget
from webhooks_app.pipeline.sending.in_flight import prepare_sending
from webhooks_app.pipeline.sending.send import ConfigCache
from webhooks_app.pipeline.work import MAX_BATCH_BYTES
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db(databases=["default", "second"])

LARGE = {"text": "x" * 100_000}
MIB = 2**20


def open_endpoint(**values):
    return EndpointFactory(state__window=100, state__latency_ms=200, **values)


@pytest.fixture
def snapshot():
    endpoint = open_endpoint()
    waiting(endpoint)
    return claim(endpoint).endpoints[endpoint.pk]


@pytest.fixture
def small_leases(monkeypatch):
    """Let a lease take three large events."""
    monkeypatch.setattr(choice, "MAX_LEASE_BYTES", 200_000)


def fill(capacity, endpoints, extra_bytes):
    """Start up to 100 requests for one endpoint after another, and return the requests."""
    started = []
    for endpoint in endpoints:
        for _ in range(100):
            if not capacity.has_slot_for(endpoint, extra_bytes):
                break
            capacity.acquire(endpoint, extra_bytes)
            started.append(endpoint)
    return started


def copy_endpoint(snapshot, number, **changes):
    """Return the snapshot of another endpoint, by default of another tenant."""
    state = EndpointState(endpoint_id=-1 - number, window=100, latency_ms=200)
    return replace(snapshot, state=state, **{"tenant_id": str(number), **changes})


@pytest.mark.parametrize("tenants", [1, 20, 600])
@pytest.mark.parametrize("size", [1_000, 20_000, 50_000, 262_144, 2 * MAX_ARRAY_BYTES, 2 * MAX_BATCH_BYTES])
def test_hanging_requests_leave_memory_for_another_tenant(snapshot, tenants, size):
    capacity = Capacity.for_worker(DEFAULT_SLOTS)
    extra_bytes = max(0, size - INCLUDED_BYTES)
    hanging = fill(capacity, [copy_endpoint(snapshot, n) for n in range(tenants)], extra_bytes)
    assert 0 < len(hanging) * size < 190 * MIB
    assert capacity.has_slot_for(snapshot)
    assert capacity.has_slot_for(snapshot, 262_144 - INCLUDED_BYTES)
    for endpoint in hanging:
        capacity.release(endpoint, extra_bytes)
    assert capacity == Capacity.for_worker(DEFAULT_SLOTS)


@pytest.mark.parametrize("is_same_tenant", [False, True])
@pytest.mark.parametrize(("size", "requests"), [(1_000, 100), (20_000, 60), (50_000, 7), (262_144, 1)])
def test_hanging_large_requests_leave_other_endpoints_a_share(snapshot, is_same_tenant, size, requests):
    capacity = Capacity.for_worker(DEFAULT_SLOTS)
    changes = {"tenant_id": snapshot.tenant_id} if is_same_tenant else {}
    fill(capacity, [copy_endpoint(snapshot, number, **changes) for number in range(20)], 250_000)
    assert len(fill(capacity, [snapshot], max(0, size - INCLUDED_BYTES))) >= requests


@pytest.mark.parametrize("slots", [1, 8, 256])
def test_few_slots_are_all_available_for_large_events(snapshot, slots):
    small, large = (fill(Capacity.for_worker(slots), [snapshot], size) for size in (0, 250_000))
    assert len(large) == len(small) > 0


def test_more_slots_allow_more_memory(snapshot):
    endpoints = [copy_endpoint(snapshot, number) for number in range(200)]
    assert len(fill(Capacity.for_worker(2 * DEFAULT_SLOTS), endpoints, 0)) > 1.5 * DEFAULT_SLOTS


@pytest.mark.parametrize("stored", ["here", "in another outbox", "by an earlier release"])
def test_lease_is_limited_before_bodies_are_loaded(configure, small_leases, stored):
    configure(OUTBOX_DATABASES=["default", "second"])
    large, small = open_endpoint(), open_endpoint()
    waiting(large, 10, data=LARGE, using="second" if stored == "in another outbox" else None)
    waiting(small, 10)
    if stored == "by an earlier release":
        Event.objects.update(body_bytes=None)
    assert claimed(claim(large, small)) == {large.pk: 3, small.pk: 10}


def test_replay_copy_has_the_size_of_its_original():
    [delivery] = waiting(open_endpoint(), data=LARGE)
    copy = build_copy(delivery.event, "evt_copy", db_now(ALIAS))
    assert copy.body_bytes == len(OutboxEntry.objects.get().body)


def test_endpoints_take_turns_if_a_lease_cannot_serve_all(small_leases):
    endpoints = [open_endpoint() for _ in range(6)]
    for endpoint in endpoints:
        waiting(endpoint, 10, data=LARGE)
    counts = Counter()
    for _ in range(10):
        counts.update(claimed(claim(*endpoints)))
    assert counts.total() == 30
    assert len(counts) > 3


def test_tenant_without_memory_waits_without_an_attempt(receiver):
    endpoint = open_endpoint()
    waiting(endpoint, data=LARGE)
    capacity = Capacity(100, 100, memory=MemoryBudget(free_extra_bytes=100_000))
    lease = claim_deliveries(ALIAS, capacity, db_now(ALIAS), keys_of([endpoint]))
    assert not lease.groups
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.1)
    attempt(endpoint)
    assert list(Delivery.objects.values_list("state", "attempts")) == [("delivered", 1)]


def block_after_one_request(endpoint, clock, seconds, capacity):
    """Start one request, and poll for a second one after `seconds`. Return both leases."""
    waiting(endpoint, data=LARGE)
    first = claim(endpoint)
    capacity.acquire(first.endpoints[endpoint.pk])
    clock.advance(seconds=seconds)
    waiting(endpoint, data=LARGE)
    second = claim_deliveries(ALIAS, capacity, db_now(ALIAS))
    assert not second.groups
    return first, second


@pytest.mark.parametrize("limit", ["free_open_bytes", "free_extra_bytes"])
@pytest.mark.parametrize(("age", "wait"), [(0, 0.1), (1, 0.5), (10, 5), (26, 4)])
def test_endpoint_without_memory_is_polled_less_often_while_it_hangs(clock, limit, age, wait):
    endpoint = open_endpoint(policy_overrides={"total_timeout": 15})
    _, lease = block_after_one_request(
        endpoint, clock, age, Capacity(100, 100, memory=MemoryBudget(**{limit: 0}))
    )
    assert seconds_until_poll(endpoint, lease) == pytest.approx(wait, abs=0.01)


def test_result_ends_the_wait_for_memory(receiver, clock):
    endpoint = open_endpoint()
    first, _ = block_after_one_request(
        endpoint, clock, 10, Capacity(100, 100, memory=MemoryBudget(free_open_bytes=0))
    )
    assert due_endpoint_ids() == []
    send(first)()
    assert due_endpoint_ids() == [endpoint.pk]


def test_endpoint_that_lacks_only_a_slot_is_polled_soon(clock):
    endpoint = open_endpoint()
    _, lease = block_after_one_request(endpoint, clock, 10, Capacity(1, 1))
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.1)


def test_small_events_of_an_ordering_group_need_no_extra_memory():
    endpoint = EndpointFactory(ordering="fifo", state__latency_ms=1)
    first, *_ = waiting(endpoint, 30, data={"text": "x" * 5_000})
    lease = claim_deliveries(
        ALIAS, Capacity(100, 100, memory=MemoryBudget(free_extra_bytes=0)), db_now(ALIAS), [endpoint.pk]
    )
    assert [delivery.id for delivery in lease.deliveries] == [first.pk]


def test_inline_delivery_continues_after_a_full_lease(receiver, small_leases):
    endpoints = [open_endpoint(tenant_id="acme") for _ in range(7)]
    waiting(endpoints[0], data=LARGE)
    assert inline.run() == 7


def test_ordering_group_claims_only_the_bodies_that_may_wait():
    endpoint = EndpointFactory(ordering="fifo", state__latency_ms=1)
    deliveries = waiting(endpoint, 10, data=LARGE)
    assert [delivery.id for delivery in claim(endpoint).deliveries] == [row.pk for row in deliveries[:3]]


@pytest.mark.parametrize(("redact", "copies"), [({}, 1), ({"*": {"secret": "drop"}}, 3)])
def test_body_of_unknown_size_is_counted_after_loading(configure, redact, copies):
    configure(OUTBOX_DATABASES=["default", "second"], REDACT=redact)
    endpoint = open_endpoint()
    waiting(endpoint, data=LARGE, using="second")
    Event.objects.update(body_bytes=None)
    lease = claim(endpoint)
    prepare_sending(ALIAS, lease, ConfigCache())
    size = len(OutboxEntry.objects.using("second").get().body)
    assert count_extra_bytes(lease.endpoints[endpoint.pk], lease.groups[0]) == copies * size - INCLUDED_BYTES
