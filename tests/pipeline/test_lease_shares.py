"""Who gets how much of a lease: endpoints in turn, priorities by share, no more than there are senders."""

from collections import Counter

import pytest

from webhooks_app.db.transactions import db_now
from webhooks_app.models import Delivery, Endpoint
from webhooks_app.pipeline.admission import MAX_LEASE_SIZE, MAX_REQUESTS_PER_ENDPOINT, Capacity
from webhooks_app.pipeline.lease.choice import pick_by_priority, pick_round_robin
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.worker import inline

from .conftest import Clock
from .driving import ALIAS, claim, claimed, keys_of, next_look, send, waiting
from .factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from .receiver import Receiver, reply

pytestmark = pytest.mark.django_db


def open_endpoint(**values: object) -> Endpoint:
    return EndpointFactory(state__window=100, **values)


def by_priority(endpoint: Endpoint, *counts: int) -> None:
    rows = waiting(endpoint, sum(counts))
    start = 0
    for priority, count in enumerate(counts):
        keys = [row.pk for row in rows[start : start + count]]
        Delivery.objects.filter(pk__in=keys).update(priority=priority)
        start += count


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
def test_priorities_have_shares_and_unused_ones_pass_on(due: tuple[int, ...], expected: list[int]):
    """Live may take 70 %, retries are sure of 20 %, bulk of 10 %."""
    endpoint = open_endpoint(max_in_flight=50)
    by_priority(endpoint, *due)
    taken = Delivery.objects.filter(pk__in=[each.id for each in claim(endpoint).deliveries])
    counts = [taken.filter(priority=priority).count() for priority in (0, 1, 2)]
    assert sum(counts) == 50
    assert all(abs(count - want) <= 1 for count, want in zip(counts, expected, strict=True))


def test_a_failed_delivery_becomes_a_retry_and_stays_one(receiver: Receiver, clock: Clock):
    endpoint = open_endpoint()
    waiting(endpoint)
    receiver.always(endpoint, reply(500))
    send(claim(endpoint))()
    assert Delivery.objects.get().priority == 1
    Delivery.objects.update(priority=2, due_at=Delivery.objects.get().created_at)
    send(claim(endpoint))()
    assert Delivery.objects.get().priority == 2


@pytest.mark.parametrize("size", [1, 2, 3, 7, 10])
def test_even_a_tiny_grant_leaves_nobody_out_for_ever(size: int):
    many = [["live"] * 20, ["retry"] * 20, ["bulk"] * 20]
    picked = Counter(name for turn in range(1000) for name in pick_by_priority(size, many, turn / 1000))
    assert picked == {"live": 700 * size, "retry": 200 * size, "bulk": 100 * size}


@pytest.mark.parametrize("turn", [0.0, 0.35, 0.999])
def test_a_grant_is_always_used_up(turn: float):
    for counts in [(9, 0, 0), (0, 9, 1), (1, 1, 9), (3, 3, 3)]:
        queues = [[place] * count for place, count in enumerate(counts)]
        for size in range(1, 9):
            picked = pick_by_priority(size, queues, turn)
            assert len(picked) == size
            assert all(picked.count(place) <= count for place, count in enumerate(counts))


def test_turns():
    assert pick_round_robin([[1, 1, 1], [2], [3, 3]], 4) == [1, 2, 3, 1]
    assert pick_round_robin([], 4) == []


def test_every_endpoint_gets_its_turn_beside_a_busy_one():
    busy, *quiet = [open_endpoint() for _ in range(5)]
    waiting(busy, 250)
    for endpoint in quiet:
        waiting(endpoint, 2)
    counts = claimed(claim(busy, *quiet))
    assert [counts[endpoint.pk] for endpoint in quiet] == [2, 2, 2, 2]
    assert counts[busy.pk] >= 20


def test_a_quick_endpoint_gets_several_for_each_of_its_places():
    quick = open_endpoint(state__latency_ms=5, max_in_flight=20)
    rows = waiting(quick, 70)
    held = claim(quick)
    assert [each.endpoint_id for each in held.deliveries] == [quick.pk] * 70
    assert {len(unit) for unit in held.groups} == {3, 4}
    assert len(held.groups) == held.endpoints[quick.pk].free_slots == 20
    assert [unit[0].id for unit in held.groups] == [row.pk for row in rows[:20]], "the oldest leave first"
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
def test_others_get_one_for_each_place(values: dict[str, object]):
    """Who is slow, unknown, still being tried or shared by tenants."""
    endpoint = EndpointFactory(**{"state__window": 100, "max_in_flight": 20, **values})
    waiting(endpoint, 70)
    held = claim(endpoint)
    assert len(held.deliveries) == len(held.groups) <= 20


def test_a_failure_within_a_series_gives_the_rest_back_unattempted(receiver: Receiver):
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
    held = claim(one, two)
    fair = min(MAX_REQUESTS_PER_ENDPOINT, MAX_LEASE_SIZE // 2)
    assert claimed(held) == {one.pk: fair, two.pk: fair}
    assert held.more


def test_a_lease_has_a_size():
    endpoints = [open_endpoint() for _ in range(4)]
    for endpoint in endpoints:
        waiting(endpoint, 70)
    held = claim(*endpoints)
    counts = claimed(held)
    assert sum(counts.values()) <= MAX_LEASE_SIZE
    assert min(counts.values()) >= 0.9 * min(MAX_REQUESTS_PER_ENDPOINT, MAX_LEASE_SIZE // 4)
    assert held.more


def test_no_more_is_claimed_than_there_are_senders():
    one, two = open_endpoint(), open_endpoint()
    for endpoint in (one, two):
        waiting(endpoint, 20)
    held = claim(one, two, senders=7)
    assert sorted(claimed(held).values()) == [3, 4]
    assert held.more


def test_cautious_endpoints_leave_half_of_the_senders_to_others():
    slow, quick = EndpointFactory(state__window=4), open_endpoint()
    for endpoint in (slow, quick):
        waiting(endpoint, 20)
    held = claim(slow, quick, senders=12, cautious=2)
    assert claimed(held) == {slow.pk: 2, quick.pk: 8}


@pytest.mark.parametrize("owner", [{"tenant_id": "acme"}, {"tenant_id": None}])
def test_no_owner_takes_all_senders(owner: dict[str, str | None]):
    """All of his receivers may begin to hang at once, and then nobody else's events would leave."""
    his, other = [open_endpoint(**owner) for _ in range(5)], open_endpoint()
    for endpoint in (*his, other):
        waiting(endpoint, 20)
    counts = claimed(claim(*his, senders=50))
    assert sum(counts.values()) == 40
    assert claimed(claim(*his, other, senders=50))[other.pk] >= 5


@pytest.mark.once
@pytest.mark.parametrize(("window", "webhooks"), [(100, 1), (4, 10)])
def test_several_owners_together_do_not_take_all_senders_either(window: int, webhooks: int):
    """Each would get a share of what the others leave, until nothing is left for one with a single event."""
    room = Capacity(64, 32, reserved=4)
    for owner in range(6):
        his = [EndpointFactory(state__window=window, tenant_id=f"hanging-{owner}") for _ in range(webhooks)]
        for endpoint in his:
            waiting(endpoint, 50 // webhooks)
        held = claim_deliveries(ALIAS, room, db_now(ALIAS), keys_of(his))
        for unit in held.groups:
            room.acquire(held.endpoints[unit[0].endpoint_id])
    other = EndpointFactory(state__window=4)
    waiting(other, 3)
    assert claimed(claim_deliveries(ALIAS, room, db_now(ALIAS), [other.pk])) == {other.pk: 1}


def test_a_tenant_whose_receivers_hang_leaves_a_sender_to_each_other_of_its_partner():
    umbrella = PartnerFactory()
    tenants = [TenantFactory(partner=umbrella).pk for _ in range(4)]
    room = Capacity(64, 64, reserved=8)
    his = [open_endpoint(tenant_id=tenants[0]) for _ in range(4)]
    for endpoint in his:
        waiting(endpoint, 20)
    held = claim_deliveries(ALIAS, room, db_now(ALIAS), keys_of(his))
    for unit in held.groups:
        room.acquire(held.endpoints[unit[0].endpoint_id])
    others = [open_endpoint(tenant_id=each) for each in tenants[1:]]
    for endpoint in others:
        waiting(endpoint, 20)
    assert claimed(claim_deliveries(ALIAS, room, db_now(ALIAS), keys_of(others))) == {
        each.pk: 1 for each in others
    }


def test_a_partner_and_its_tenants_are_one_owner():
    """Its key may make webhooks for all of them, and each would else get a share of what is left."""
    umbrella = PartnerFactory()
    tenants = [TenantFactory(partner=umbrella) for _ in range(4)]
    his = [
        open_endpoint(tenant_id=None, partner_id=umbrella.pk),
        *(open_endpoint(tenant_id=each.pk) for each in tenants),
    ]
    for endpoint in his:
        waiting(endpoint, 20)
    assert sum(claimed(claim(*his, senders=50)).values()) == 40


@pytest.mark.parametrize(("latency_ms", "cautious"), [(None, True), (5, False), (1_001, True)])
@pytest.mark.parametrize("cap", [1, 4])
def test_a_small_cap_does_not_make_an_endpoint_known(cap: int, latency_ms: int | None, cautious: bool):
    """Hundreds of strictly ordered endpoints that hang would have all senders."""
    endpoint = EndpointFactory(max_in_flight=cap, state__latency_ms=latency_ms)
    waiting(endpoint, 6)
    assert bool(claim(endpoint, senders=10, cautious=0).deliveries) is not cautious


def test_without_a_sender_nothing_is_claimed_and_the_wake_is_not_lost():
    endpoint = open_endpoint()
    waiting(endpoint)
    held = claim(endpoint, senders=0)
    assert (held.deliveries, held.more) == ((), False)
    assert next_look(endpoint, held) == pytest.approx(0.1)


def test_who_finds_no_sender_is_looked_at_in_a_moment():
    """Not at once: that would be in vain, as fast as the database can."""
    slow, quick = EndpointFactory(state__window=4), open_endpoint()
    for endpoint in (slow, quick):
        waiting(endpoint, 3)
    held = claim(slow, quick, senders=10, cautious=0)
    assert claimed(held) == {quick.pk: 3}
    assert not held.more
    assert next_look(slow, held) == pytest.approx(0.1)
    assert claimed(claim(slow)) == {slow.pk: 3}


def test_one_at_a_time_goes_in_order_and_waiting_costs_no_attempt(receiver: Receiver):
    """B042"""
    endpoint = EndpointFactory(max_in_flight=1)
    refs = emit_for(endpoint, 10)
    inline.fan_out()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == [ref.id for ref in refs]
    assert set(Delivery.objects.values_list("attempts", "state")) == {(1, "delivered")}


@pytest.mark.once
def test_hundreds_of_endpoints_are_delivered_in_one_go(receiver: Receiver):
    endpoints = EndpointFactory.create_batch(230, tenant_id="acme")
    emit_for("acme")
    inline.fan_out()
    inline.deliver([endpoint.pk for endpoint in endpoints])
    assert len(receiver.requests) == 230
