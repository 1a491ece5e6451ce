"""Lease expiry: a worker crash loses nothing, and a delivery that keeps crashing workers eventually fails."""

from datetime import timedelta

import pytest

from tests.support.clocks import replace_time_function
from tests.support.pipeline.driving import (
    attempt,
    attempts_of,
    check_invariants,
    claim,
    run_pipeline,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import OK, Receiver, reply
from webhooks_app.models import Delivery, EndpointState
from webhooks_app.pipeline.sending import send as sending
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def expire_leases(clock: Clock) -> None:
    clock.advance(seconds=31)


def test_expired_lease_is_claimed_again(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint, 3)
    claim(endpoint)
    inline.deliver([endpoint.pk])
    assert not receiver.requests
    expire_leases(clock)
    inline.deliver([endpoint.pk])
    assert len(receiver.requests) == 3
    assert set(Delivery.objects.values_list("attempts", "lapses", "state")) == {(1, 0, "delivered")}
    check_invariants()


def test_expired_leases_are_counted_and_suspect_delivery_is_isolated(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(state__window=100)
    waiting(endpoint, 2)
    claim(endpoint)
    expire_leases(clock)
    assert {each.lapses for each in claim(endpoint).deliveries} == {1}
    waiting(endpoint, 5)
    expire_leases(clock)
    lease = claim(endpoint)
    assert [each.lapses for each in lease.deliveries] == [2]
    assert lease.has_more
    assert Delivery.objects.get(pk=lease.deliveries[0].id).lapses == 2
    send(lease)()
    others = claim(endpoint)
    assert [each.lapses for each in others.deliveries] == [2]
    send(others)()
    assert len(claim(endpoint).deliveries) == 5


def test_third_expired_lease_counts_as_failed_attempt(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(state__window=100)
    (delivery,) = waiting(endpoint)
    for _ in range(3):
        claim(endpoint)
        expire_leases(clock)
    lease = claim(endpoint)
    assert not lease.deliveries
    assert [job.id for job in lease.lost] == [delivery.pk]
    send(lease)()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts, delivery.lapses) == ("pending", 1, 0)
    assert (delivery.last_error, delivery.step) == ("worker_lost", 1)
    (row,) = attempts_of(delivery)
    assert (row.status, row.error, row.number, row.http_status) == ("failed", "worker_lost", 1, None)
    assert not receiver.requests
    clock.advance(seconds=40)
    run_pipeline()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts) == ("delivered", 2)
    check_invariants()


def test_worker_crash_does_not_affect_endpoint_health(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(state__consecutive_failures=7)
    waiting(endpoint)
    for _ in range(3):
        claim(endpoint)
        expire_leases(clock)
    attempt(endpoint)
    assert EndpointState.objects.get().consecutive_failures == 7


def test_delivery_that_crashes_every_worker_exhausts_its_retries(clock: Clock, receiver: Receiver):
    endpoint = EndpointFactory(policy_overrides={"waits": [1, 1]})
    (delivery,) = waiting(endpoint)
    for _ in range(3):
        for _ in range(3):
            claim(endpoint)
            expire_leases(clock)
        attempt(endpoint)
        clock.advance(seconds=2)
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error, delivery.attempts) == ("exhausted", "worker_lost", 3)
    check_invariants()


def test_recorded_attempt_resets_expired_lease_count(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    claim(endpoint)
    expire_leases(clock)
    receiver.script(endpoint, reply(500))
    attempt(endpoint)
    delivery.refresh_from_db()
    assert delivery.lapses == 0


def test_worker_that_lost_its_lease_records_nothing(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.script(endpoint, reply(500), OK)
    zombie = send(claim(endpoint))
    expire_leases(clock)
    competitor = send(claim(endpoint))
    assert not zombie().attempts
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts) == ("pending", 0)
    assert len(competitor().attempts) == 1
    assert not zombie().attempts
    delivery.refresh_from_db()
    assert (delivery.state, delivery.attempts) == ("delivered", 1)
    assert [each.status for each in attempts_of(delivery)] == ["succeeded"]
    assert EndpointState.objects.get().consecutive_failures == 0


def test_worker_that_lost_its_lease_releases_nothing(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint)
    zombie = send(claim(endpoint), stopping=True)
    expire_leases(clock)
    competitor = claim(endpoint)
    assert zombie().released == 0
    assert Delivery.objects.get().lease_token == competitor.token
    assert not claim(endpoint).deliveries


def test_released_delivery_is_due_immediately_and_uses_no_attempt(receiver: Receiver):
    endpoint = EndpointFactory()
    waiting(endpoint, 3)
    before = list(Delivery.objects.order_by("pk").values())
    recorded = send(claim(endpoint), stopping=True)()
    assert (recorded.released, recorded.has_more) == (3, True)
    assert list(Delivery.objects.order_by("pk").values()) == before
    assert not receiver.requests


def test_late_worker_records_result_if_lease_was_not_reclaimed(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint)
    late = send(claim(endpoint))
    clock.advance(hours=1)
    assert len(late().attempts) == 1
    check_invariants()


def test_recording_is_idempotent(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.script(endpoint, reply(500))
    lease = claim(endpoint)
    first, second = send(lease), send(lease)
    first()
    before = Delivery.objects.values().get()
    assert not second().attempts
    assert Delivery.objects.values().get() == before
    assert len(attempts_of(delivery)) == 1


def test_nothing_is_sent_if_lease_could_expire_before_response(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    lease = claim(endpoint)
    spare = lease.until - lease.claimed_at - timedelta(seconds=15 + sending.SPARE_SECONDS)
    replace_time_function(
        monkeypatch, "monotonic", lambda: lease.monotonic_start + spare.total_seconds() + 0.1
    )
    recorded = send(lease)()
    assert (recorded.released, recorded.attempts, recorded.has_more) == (1, [], True)
    assert not receiver.requests
    delivery.refresh_from_db()
    assert (delivery.lease_token, delivery.attempts, delivery.lapses) == (None, 0, 0)
    monkeypatch.undo()
    assert len(claim(endpoint).deliveries) == 1
