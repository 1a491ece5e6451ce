"""Ordering by owner (`subject`) sends one request at a time per owner. Owners do not block each other."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import (
    check_invariants,
    claim,
    due_endpoint_ids,
    run_pipeline,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.ordered import check_lanes, crowd, ids_of, ordered, owned, send_groups_of
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from webhooks_app.actions.deliveries.cancel import FinalState, finish_pending_batch
from webhooks_app.core.states import CANCELLED
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.deliveries.ordering import MAX_DESCHEDULED_PER_LEASE, MAX_GROUP_SIZE
from webhooks_app.pipeline.lease import choice
from webhooks_app.pipeline.scheduling.admission import MAX_LEASE_SIZE
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def block(row: Delivery, **wait: float) -> None:
    """Postpone a delivery, as a failed attempt does."""
    Delivery.objects.filter(pk=row.pk).update(due_at=timezone.now() + timedelta(**wait or {"hours": 1}))


def states(rows: list[Delivery]) -> list[str]:
    found = dict(Delivery.objects.values_list("pk", "state"))
    return [found[row.pk] for row in rows]


def descheduled() -> int:
    return Delivery.objects.filter(state="pending", due_at=None).count()


def test_delivery_is_concurrent_across_owners_and_sequential_per_owner(receiver: Receiver):
    endpoint = ordered("subject")
    rows = {owner: owned(endpoint, owner, 3) for owner in ("a", "b", "c")}
    lease = claim(endpoint)
    assert send_groups_of(lease) == [[row.pk for row in mine] for mine in rows.values()]
    assert not claim(endpoint).deliveries
    send(lease)()
    check_invariants()


def test_events_without_an_owner_are_not_ordered():
    endpoint = ordered("subject")
    rows = waiting(endpoint, 3)
    assert [row.lane for row in rows] == [None] * 3
    assert len(claim(endpoint).groups) == 3


def test_unordered_backlog_does_not_starve_ordered_deliveries(receiver: Receiver):
    """On a shared endpoint, one tenant's unordered events must not stall other tenants' ordering groups."""
    endpoint = ordered("subject", max_in_flight=2)
    waiting(endpoint, 20)
    [row] = owned(endpoint, "any")
    lease = claim(endpoint)
    assert [row.pk] in send_groups_of(lease)
    assert len(lease.groups) == 2


def test_same_owner_name_in_different_tenants_is_distinct(receiver: Receiver):
    endpoint = ordered("subject", tenant_id=None)
    for tenant in ("acme", "globex"):
        emit_for(tenant, 2, owner=("order", "1"))
    inline.fan_out()
    assert len(claim(endpoint).groups) == 2


@pytest.mark.slow
def test_many_owners_share_a_lease():
    """Every ordering group gets a share of the lease."""
    endpoint = ordered("subject")
    for number in range(20):
        owned(endpoint, str(number), 1)
    for number in range(20):
        owned(endpoint, str(number), 30)
    lease = claim(endpoint)
    assert len(lease.groups) == 20
    assert {len(group) for group in lease.groups} == {MAX_LEASE_SIZE // 20}
    assert lease.has_more


@pytest.mark.slow
@pytest.mark.parametrize(("window", "maximum"), [(1, 100), (3, 100), (100, 1), (100, 3)])
def test_each_ordering_group_counts_once_toward_concurrency_limit(
    window: int, maximum: int, receiver: Receiver
):
    endpoint = ordered("subject", state__window=window, max_in_flight=maximum)
    for number in range(5):
        owned(endpoint, str(number))
    for number in range(5):
        owned(endpoint, str(number), 3)
    first = claim(endpoint)
    assert [len(group) for group in first.groups] == [4] * min(window, maximum)
    assert not claim(endpoint).deliveries
    assert due_endpoint_ids() == []
    assert send(first)().has_more
    EndpointState.objects.update(window=window)
    assert len(claim(endpoint).groups) == min(window, maximum, 5 - len(first.groups))


def test_failing_owner_blocks_only_itself(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    bad, good = owned(endpoint, "bad", 4), owned(endpoint, "good", 4)
    receiver.script(endpoint, OK, reply(500))
    inline.deliver([endpoint.pk])
    assert states(bad) == ["delivered", *["pending"] * 3]
    assert states(good) == ["delivered"] * 4
    assert descheduled() == 2
    check_lanes()
    clock.advance(seconds=34)
    run_pipeline()
    assert [one for one in receiver.ids() if one in ids_of(bad)] == ids_of([*bad[:2], *bad[1:]])
    assert {row.attempts for row in Delivery.objects.exclude(pk=bad[1].pk)} == {1}
    check_invariants()


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("window", [1, 4, 100])
def test_large_backlog_behind_blocked_head_does_not_starve_others(window: int, receiver: Receiver):
    endpoint = ordered("subject", state__window=window)
    (head,) = owned(endpoint, "blocked")
    block(head)
    crowd(endpoint, head.lane or "", 10_000)
    others = [*owned(endpoint, "one", 2), *owned(endpoint, "two", 2)]
    leases = 0
    while not (lease := claim(endpoint)).deliveries:
        leases += 1
        assert due_endpoint_ids() == [endpoint.pk] or seconds_until_poll(endpoint) < 0.2
        assert leases <= 10_000 / MAX_DESCHEDULED_PER_LEASE + 1
    send(lease)()
    inline.deliver([endpoint.pk])
    assert set(states(others)) == {"delivered"}
    assert descheduled() == 10_000
    check_lanes()


def test_new_delivery_in_blocked_group_is_descheduled(receiver: Receiver):
    endpoint = ordered("subject")
    (head,) = owned(endpoint, "blocked")
    block(head)
    crowd(endpoint, head.lane or "", MAX_DESCHEDULED_PER_LEASE)
    claim(endpoint)
    assert descheduled() == MAX_DESCHEDULED_PER_LEASE
    owned(endpoint, "blocked")
    claim(endpoint)
    assert descheduled() == MAX_DESCHEDULED_PER_LEASE + 1
    assert not receiver.requests


def test_expired_leases_behind_blocked_head_do_not_starve_others(receiver: Receiver, clock: Clock):
    """These deliveries become due with their ordering group, and the expiry is counted then."""
    endpoint = ordered("subject", state__window=4)
    rows = owned(endpoint, "blocked", MAX_GROUP_SIZE)
    assert len(claim(endpoint).deliveries) == MAX_GROUP_SIZE
    Delivery.objects.filter(pk=rows[0].pk).update(lease_token=None, lease_until=None)
    block(rows[0], hours=1)
    clock.advance(seconds=31)
    others = owned(endpoint, "other", 2)
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(others)
    clock.advance(hours=1)
    lease = claim(endpoint)
    assert [each.lapses for each in lease.deliveries] == [0] + [1] * (MAX_GROUP_SIZE - 1)
    send(lease)()
    assert receiver.ids() == ids_of(others + rows)


def test_group_in_flight_does_not_starve_others(receiver: Receiver):
    endpoint = ordered("subject", state__window=4)
    busy = owned(endpoint, "busy", 3 * MAX_GROUP_SIZE)
    lease = claim(endpoint)
    assert len(lease.groups) == 1
    others = owned(endpoint, "other", 2)
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(others)
    send(lease)()
    check_lanes()
    inline.deliver([endpoint.pk])
    assert [one for one in receiver.ids() if one in ids_of(busy)] == ids_of(busy)


def test_new_deliveries_are_sent_after_active_send_group_ends(receiver: Receiver):
    endpoint = ordered("subject")
    rows = owned(endpoint, "a", 2)
    lease = claim(endpoint)
    rows += owned(endpoint, "a", 2)
    inline.deliver([endpoint.pk])
    assert not receiver.requests
    assert descheduled() == 2
    send(lease)()
    assert due_endpoint_ids() == [endpoint.pk]
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(rows)


def deschedule_behind(endpoint: Endpoint, count: int = 3) -> list[Delivery]:
    """Create an ordering group whose head awaits a retry and whose other deliveries are descheduled."""
    rows = owned(endpoint, "a", count)
    block(rows[0])
    claim(endpoint)
    assert descheduled() == count - 1
    return rows


def test_canceled_head_unblocks_next_immediately(receiver: Receiver):
    endpoint = ordered("subject")
    head, *others = deschedule_behind(endpoint)
    finish_pending_batch(endpoint.pk, FinalState(CANCELLED), only=[head.pk])
    check_lanes()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(others)
    check_invariants()


def test_expired_head_unblocks_next_immediately(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    head, *others = deschedule_behind(endpoint)
    Delivery.objects.filter(pk=head.pk).update(expires_at=timezone.now() + timedelta(minutes=1))
    clock.advance(hours=1)
    inline.deliver([endpoint.pk])
    assert states([head]) == ["expired"]
    assert receiver.ids() == ids_of(others)
    check_invariants()


def test_expired_descheduled_delivery_ends_when_group_resumes(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    rows = deschedule_behind(endpoint)
    Delivery.objects.filter(pk=rows[1].pk).update(expires_at=timezone.now() + timedelta(minutes=1))
    clock.advance(hours=1)
    inline.deliver([endpoint.pk])
    assert states(rows) == ["delivered", "expired", "delivered"]
    check_invariants()


@pytest.mark.parametrize("response", [TIMEOUT, reply(400, webhook_delivery="abort-message")])
def test_permanently_rejected_head_unblocks_next(response: Any, receiver: Receiver, clock: Clock):
    endpoint = ordered("subject", policy_overrides={"waits": [3600], "jitter": 0})
    head, *others = owned(endpoint, "a", 3)
    receiver.script(endpoint, reply(500), response)
    inline.deliver([endpoint.pk])
    assert descheduled() == 2
    clock.advance(hours=1)
    inline.deliver([endpoint.pk])
    assert states([head])[0] in ("exhausted", "failed_permanent")
    assert set(states(others)) == {"delivered"}
    assert receiver.ids() == ids_of([head, head, *others])


def test_sweep_finds_retry_of_head_and_resumes_descheduled_deliveries(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    rows = deschedule_behind(endpoint)
    assert due_endpoint_ids() == []
    clock.advance(hours=1)
    assert due_endpoint_ids() == [endpoint.pk]
    inline.deliver([endpoint.pk])
    assert receiver.ids() == ids_of(rows)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["disabled", "deleted"])
@pytest.mark.parametrize("lanes", [1, 3])
def test_descheduled_deliveries_end_with_their_endpoint(
    name: str, lanes: int, receiver: Receiver, clock: Clock, monkeypatch: pytest.MonkeyPatch
):
    """Deliveries are ended in small batches, each in a transaction."""
    monkeypatch.setattr(choice, "MAX_FINISHED_PER_LEASE", 6)
    endpoint = ordered("subject")
    for number in range(lanes):
        rows = owned(endpoint, str(number), 20)
        block(rows[0])
    claim(endpoint)
    assert descheduled() == 19 * lanes
    clock.advance(hours=1)
    if name == "disabled":
        EndpointState.objects.update(enabled=False)
    else:
        Endpoint.objects.update(deleted_at=timezone.now())
    rounds = 0
    while (lease := claim(endpoint)).has_more:
        assert len(lease.failed) <= 6
        check_lanes()
        rounds += 1
        assert rounds <= 20 * lanes / 6 + 4
    assert not Delivery.objects.filter(state="pending").exists()
    assert set(Delivery.objects.values_list("state", "attempts")) == {("dead_lettered", 0)}
    assert not receiver.requests
    check_invariants()


def test_descheduled_deliveries_survive_if_endpoint_is_reenabled_in_time(receiver: Receiver, clock: Clock):
    """No delivery became due while the endpoint was disabled, because the head was awaiting its retry."""
    endpoint = ordered("subject")
    rows = deschedule_behind(endpoint)
    EndpointState.objects.update(enabled=False)
    run_pipeline()
    assert set(states(rows)) == {"pending"}
    EndpointState.objects.update(enabled=True)
    clock.advance(hours=1)
    run_pipeline()
    assert receiver.ids() == ids_of(rows)


def test_paused_ordering_group_resumes_in_order(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    rows = deschedule_behind(endpoint)
    EndpointState.objects.update(paused_at=timezone.now())
    clock.advance(hours=2)
    rows += owned(endpoint, "a", 2)
    assert not claim(endpoint).deliveries
    EndpointState.objects.update(paused_at=None)
    run_pipeline()
    assert receiver.ids() == ids_of(rows)
    assert set(Delivery.objects.values_list("attempts", flat=True)) == {1}


def test_existing_groups_stay_ordered_after_ordering_is_turned_off(receiver: Receiver, clock: Clock):
    endpoint = ordered("subject")
    rows = deschedule_behind(endpoint)
    Endpoint.objects.update(ordering="none")
    loose = owned(endpoint, "a", 2)
    assert [row.lane for row in loose] == [None, None]
    inline.deliver([endpoint.pk])
    assert sorted(receiver.ids()) == sorted(ids_of(loose))
    clock.advance(hours=1)
    run_pipeline()
    assert receiver.ids()[2:] == ids_of(rows)
