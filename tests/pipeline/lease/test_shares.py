"""How a lease divides the available request slots between endpoints, priorities and owners."""

from collections import Counter

import pytest

from tests.support.pipeline.driving import ALIAS, claim, claimed, keys_of, seconds_until_poll, send, waiting
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.pipeline.lease.choice import pick_by_priority, pick_round_robin
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import MAX_LEASE_SIZE, MAX_REQUESTS_PER_ENDPOINT, Capacity
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def open_endpoint(**values: object) -> Endpoint:
    return EndpointFactory(**{"state__window": 100, "state__latency_ms": 200, **values})


def by_priority(endpoint: Endpoint, *counts: int) -> None:
    rows = waiting(endpoint, sum(counts))
    start = 0
    for priority, count in enumerate(counts):
        keys = [row.pk for row in rows[start : start + count]]
        Delivery.objects.filter(pk__in=keys).update(priority=priority)
        start += count


@pytest.mark.slow
@pytest.mark.parametrize(
    ("due", "expected"),
    [
        ((60, 60, 60), [35, 10, 5]),
        ((60, 0, 0), [50, 0, 0]),
        ((0, 60, 0), [0, 50, 0]),
        ((0, 0, 60), [0, 0, 50]),
        ((60, 60, 0), [39, 11, 0]),
        ((60, 0, 60), [44, 0, 6]),
        ((0, 60, 60), [0, 33, 17]),
        ((60, 2, 1), [47, 2, 1]),
        ((5, 60, 60), [5, 30, 15]),
    ],
)
def test_unused_priority_shares_are_redistributed(due: tuple[int, ...], expected: list[int]):
    """Live deliveries get 70%. Retries are guaranteed 20%, and bulk deliveries 10%."""
    endpoint = open_endpoint(max_in_flight=50)
    by_priority(endpoint, *due)
    taken = Delivery.objects.filter(pk__in=[each.id for each in claim(endpoint).deliveries])
    counts = [taken.filter(priority=priority).count() for priority in (0, 1, 2)]
    assert sum(counts) == 50
    assert all(abs(count - want) <= 1 for count, want in zip(counts, expected, strict=True))


def test_failed_delivery_keeps_retry_priority(receiver: Receiver, clock: Clock):
    endpoint = open_endpoint()
    waiting(endpoint)
    receiver.always(endpoint, reply(500))
    send(claim(endpoint))()
    assert Delivery.objects.get().priority == 1
    Delivery.objects.update(priority=2, due_at=Delivery.objects.get().created_at)
    send(claim(endpoint))()
    assert Delivery.objects.get().priority == 2


@pytest.mark.parametrize("size", [1, 2, 3, 7, 10])
def test_small_grant_starves_no_priority(size: int):
    many = [["live"] * 20, ["retry"] * 20, ["bulk"] * 20]
    picked = Counter(name for turn in range(1000) for name in pick_by_priority(size, many, turn / 1000))
    assert picked == {"live": 700 * size, "retry": 200 * size, "bulk": 100 * size}


@pytest.mark.parametrize("turn", [0.0, 0.35, 0.999])
def test_a_grant_is_always_used_up(turn: float):
    for counts in [(9, 0, 0), (0, 9, 1), (1, 1, 9), (3, 3, 3)]:
        queues = [[index] * count for index, count in enumerate(counts)]
        for size in range(1, 9):
            picked = pick_by_priority(size, queues, turn)
            assert len(picked) == size
            assert all(picked.count(index) <= count for index, count in enumerate(counts))


def test_round_robin_allocation():
    assert pick_round_robin([[1, 1, 1], [2], [3, 3]], 4) == [1, 2, 3, 1]
    assert pick_round_robin([], 4) == []


def test_busy_endpoint_does_not_starve_others():
    busy, *quiet = [open_endpoint() for _ in range(5)]
    waiting(busy, 250)
    for endpoint in quiet:
        waiting(endpoint, 2)
    counts = claimed(claim(busy, *quiet))
    assert [counts[endpoint.pk] for endpoint in quiet] == [2, 2, 2, 2]
    assert counts[busy.pk] >= 20


@pytest.mark.slow
@pytest.mark.parametrize("others", [1, 20])
@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_the_last_slot_goes_to_the_endpoint_that_became_due_first(others: int, ordering: str):
    """Its retry or ordered delivery must not wait for as long as other endpoints have new events."""
    first = open_endpoint(ordering=ordering)
    waiting(first)
    Delivery.objects.filter(lane=None).update(priority=Delivery.Priority.RETRY)
    for _ in range(others):
        waiting(open_endpoint())
    assert claimed(claim_deliveries(ALIAS, Capacity(1, 1), db_now(ALIAS))) == {first.pk: 1}


def test_fast_endpoint_gets_several_deliveries_per_slot():
    quick = open_endpoint(state__latency_ms=5, max_in_flight=20)
    rows = waiting(quick, 70)
    lease = claim(quick)
    assert [each.endpoint_id for each in lease.deliveries] == [quick.pk] * 70
    assert {len(group) for group in lease.groups} == {3, 4}
    assert len(lease.groups) == lease.endpoints[quick.pk].remaining_concurrency == 20
    assert [group[0].id for group in lease.groups] == [row.pk for row in rows[:20]], "the oldest leave first"
    assert not claim(quick).groups, "its places are taken"


@pytest.mark.parametrize(
    "values",
    [
        {"state__latency_ms": 200},
        {"state__latency_ms": 5, "state__window": 10},
        {"state__latency_ms": 5, "tenant_id": None},
        {},
    ],
)
def test_other_endpoints_get_one_delivery_per_slot(values: dict[str, object]):
    """This applies to endpoints that are slow, new, unproven or shared by tenants."""
    endpoint = EndpointFactory(**{"state__window": 100, "max_in_flight": 20, **values})
    waiting(endpoint, 70)
    lease = claim(endpoint)
    assert len(lease.deliveries) == len(lease.groups) <= 20


def test_failure_in_send_group_releases_remaining_deliveries(receiver: Receiver):
    quick = open_endpoint(state__latency_ms=5, max_in_flight=1)
    rows = waiting(quick, 4)
    receiver.script(quick, reply(200), reply(500))
    recorded = send(claim(quick))()
    assert (len(recorded.attempts), recorded.released) == (2, 2)
    assert [Delivery.objects.get(pk=row.pk).attempts for row in rows] == [1, 1, 0, 0]
    send(claim(quick))()
    assert receiver.ids()[2:] == [row.event.public_id for row in rows[2:]]


def test_two_busy_endpoints_share_evenly():
    one, two = open_endpoint(), open_endpoint()
    for endpoint in (one, two):
        waiting(endpoint, 150)
    lease = claim(one, two)
    fair = min(MAX_REQUESTS_PER_ENDPOINT, MAX_LEASE_SIZE // 2)
    assert claimed(lease) == {one.pk: fair, two.pk: fair}
    assert lease.has_more


def test_lease_size_is_limited():
    endpoints = [open_endpoint() for _ in range(4)]
    for endpoint in endpoints:
        waiting(endpoint, 70)
    lease = claim(*endpoints)
    counts = claimed(lease)
    assert sum(counts.values()) <= MAX_LEASE_SIZE
    assert min(counts.values()) >= 0.9 * min(MAX_REQUESTS_PER_ENDPOINT, MAX_LEASE_SIZE // 4)
    assert lease.has_more


def test_lease_does_not_exceed_free_request_slots():
    one, two = open_endpoint(), open_endpoint()
    for endpoint in (one, two):
        waiting(endpoint, 20)
    lease = claim(one, two, senders=7)
    assert sorted(claimed(lease).values()) == [3, 4]
    assert lease.has_more


def test_slow_and_new_endpoints_use_at_most_half_of_slots():
    slow, quick = EndpointFactory(state__window=4), open_endpoint()
    for endpoint in (slow, quick):
        waiting(endpoint, 20)
    lease = claim(slow, quick, senders=12, slow_slots=2)
    assert claimed(lease) == {slow.pk: 2, quick.pk: 8}


@pytest.mark.parametrize("owner", [{"tenant_id": "acme"}, {"tenant_id": None}])
def test_one_owner_cannot_use_all_slots(owner: dict[str, str | None]):
    """Otherwise, no other events could be sent if all of that owner's receivers started to hang."""
    his, other = [open_endpoint(**owner) for _ in range(5)], open_endpoint()
    for endpoint in (*his, other):
        waiting(endpoint, 20)
    counts = claimed(claim(*his, senders=50))
    assert sum(counts.values()) == 40
    assert claimed(claim(*his, other, senders=50))[other.pk] >= 5


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("window", "webhooks"), [(100, 1), (4, 10)])
def test_several_busy_owners_cannot_use_all_slots(window: int, webhooks: int):
    """If each took a share of the remainder, no slot would be left for an owner with a single event."""
    capacity = Capacity(64, 32, reserved_slots=4)
    for owner in range(6):
        his = [EndpointFactory(state__window=window, tenant_id=f"hanging-{owner}") for _ in range(webhooks)]
        for endpoint in his:
            waiting(endpoint, 50 // webhooks)
        lease = claim_deliveries(ALIAS, capacity, db_now(ALIAS), keys_of(his))
        for group in lease.groups:
            capacity.acquire(lease.endpoints[group[0].endpoint_id])
    other = EndpointFactory(state__window=4)
    waiting(other, 3)
    assert claimed(claim_deliveries(ALIAS, capacity, db_now(ALIAS), [other.pk])) == {other.pk: 1}


def test_hanging_tenant_leaves_slot_for_each_other_tenant_of_partner():
    umbrella = PartnerFactory()
    tenants = [TenantFactory(partner=umbrella).pk for _ in range(4)]
    capacity = Capacity(64, 64, reserved_slots=8)
    his = [open_endpoint(tenant_id=tenants[0]) for _ in range(4)]
    for endpoint in his:
        waiting(endpoint, 20)
    lease = claim_deliveries(ALIAS, capacity, db_now(ALIAS), keys_of(his))
    for group in lease.groups:
        capacity.acquire(lease.endpoints[group[0].endpoint_id])
    others = [open_endpoint(tenant_id=each) for each in tenants[1:]]
    for endpoint in others:
        waiting(endpoint, 20)
    assert claimed(claim_deliveries(ALIAS, capacity, db_now(ALIAS), keys_of(others))) == {
        each.pk: 1 for each in others
    }


def test_a_partner_and_its_tenants_are_one_owner():
    """A partner's key can create endpoints for all its tenants, which must not multiply its share."""
    umbrella = PartnerFactory()
    tenants = [TenantFactory(partner=umbrella) for _ in range(4)]
    his = [
        open_endpoint(tenant_id=None, partner_id=umbrella.pk),
        *(open_endpoint(tenant_id=each.pk) for each in tenants),
    ]
    for endpoint in his:
        waiting(endpoint, 20)
    assert sum(claimed(claim(*his, senders=50)).values()) == 40


@pytest.mark.parametrize(("latency_ms", "is_limited"), [(None, True), (5, False), (1_001, True)])
@pytest.mark.parametrize("cap", [1, 4])
def test_low_max_in_flight_does_not_exempt_new_endpoint_from_slot_limit(
    cap: int, latency_ms: int | None, is_limited: bool
):
    """Otherwise, hundreds of hanging FIFO endpoints could occupy all request slots."""
    endpoint = EndpointFactory(max_in_flight=cap, state__latency_ms=latency_ms)
    waiting(endpoint, 6)
    assert bool(claim(endpoint, senders=10, slow_slots=0).deliveries) is not is_limited


@pytest.mark.parametrize("window", [1, 100])
@pytest.mark.parametrize(("latency_ms", "is_limited"), [(1_000, False), (1_001, True)])
def test_response_time_decides_whether_an_endpoint_is_slow(window: int, latency_ms: int, is_limited: bool):
    endpoint = EndpointFactory(state__window=window, state__latency_ms=latency_ms)
    waiting(endpoint)
    assert bool(claim(endpoint, senders=10, slow_slots=0).deliveries) is not is_limited


@pytest.mark.parametrize(("tenants", "shares"), [("a", [87]), ("abc", [87, 7, 7]), ("aa", [87, 3])])
def test_slow_backlog_leaves_slots_for_other_slow_endpoints(tenants: str, shares: list[int]):
    capacity = Capacity(256, 128, reserved_slots=16)
    counts = Counter()
    for tenant in tenants:
        endpoint = open_endpoint(tenant_id=tenant, state__latency_ms=2_000)
        waiting(endpoint, 8 if counts else 90)
        while (lease := claim_deliveries(ALIAS, capacity, db_now(ALIAS), [endpoint.pk])).groups:
            for _ in lease.groups:
                capacity.acquire(lease.endpoints[endpoint.pk])
            counts.update(claimed(lease))
    assert list(counts.values()) == shares


def test_poll_is_rescheduled_when_no_slot_is_free():
    endpoint = open_endpoint()
    waiting(endpoint)
    lease = claim(endpoint, senders=0)
    assert (lease.deliveries, lease.has_more) == ((), False)
    assert seconds_until_poll(endpoint, lease) == pytest.approx(0.1)


def test_poll_of_slow_endpoint_is_delayed_when_its_slots_are_full():
    """Polling again immediately would cause a busy loop."""
    slow, quick = EndpointFactory(state__window=4), open_endpoint()
    for endpoint in (slow, quick):
        waiting(endpoint, 3)
    lease = claim(slow, quick, senders=10, slow_slots=0)
    assert claimed(lease) == {quick.pk: 3}
    assert not lease.has_more
    assert seconds_until_poll(slow, lease) == pytest.approx(0.1)
    assert claimed(claim(slow)) == {slow.pk: 3}


def test_serial_delivery_keeps_order_and_waiting_uses_no_attempt(receiver: Receiver):
    endpoint = EndpointFactory(max_in_flight=1)
    refs = emit_for(endpoint, 10)
    inline.fan_out()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == [ref.id for ref in refs]
    assert set(Delivery.objects.values_list("attempts", "state")) == {(1, "delivered")}


@pytest.mark.slow
@pytest.mark.once
def test_hundreds_of_endpoints_are_served_in_one_run(receiver: Receiver):
    endpoints = EndpointFactory.create_batch(230, tenant_id="acme")
    emit_for("acme")
    inline.fan_out()
    inline.deliver([endpoint.pk for endpoint in endpoints])
    assert len(receiver.requests) == 230
