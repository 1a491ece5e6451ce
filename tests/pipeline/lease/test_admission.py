"""Admission checks decide which deliveries a lease holds back, ends or sends."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import (
    attempt,
    attempts_of,
    check_invariants,
    claim,
    claimed,
    due_endpoint_ids,
    run_pipeline,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver
from webhooks_app.core.retries.policies import STANDARD
from webhooks_app.models import Delivery, Endpoint, EndpointState, OutboxEntry, Partner, Tenant
from webhooks_app.pipeline.lease import choice
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db


def set_state(endpoint: Endpoint, **values: Any) -> None:
    EndpointState.objects.filter(pk=endpoint.pk).update(**values)


def pause(endpoint: Endpoint) -> None:
    set_state(endpoint, paused_at=timezone.now())


def hold(endpoint: Endpoint) -> None:
    set_state(endpoint, hold_until=timezone.now() + timedelta(minutes=5))


def suspend_tenant(endpoint: Endpoint) -> None:
    Tenant.objects.filter(pk=endpoint.tenant_id).update(suspended_at=timezone.now())


def suspend_partner(endpoint: Endpoint) -> None:
    Partner.objects.update(suspended_at=timezone.now())


def open_again() -> None:
    EndpointState.objects.update(paused_at=None, hold_until=None)
    Tenant.objects.update(suspended_at=None)
    Partner.objects.update(suspended_at=None)


@pytest.mark.parametrize("close", [pause, hold, suspend_tenant, suspend_partner])
def test_deliveries_of_held_endpoint_are_unchanged(close: Callable[[Endpoint], None], receiver: Receiver):
    endpoint = EndpointFactory(tenant_id=TenantFactory(partner=PartnerFactory()).pk)
    waiting(endpoint, 3)
    before = list(Delivery.objects.order_by("pk").values())
    close(endpoint)
    lease = claim(endpoint)
    assert (lease.deliveries, lease.failed, lease.has_more) == ((), (), False)
    assert list(Delivery.objects.order_by("pk").values()) == before
    open_again()
    run_pipeline()
    assert len(receiver.requests) == 3
    check_invariants()


def test_a_suspended_partner_holds_its_own_endpoints():
    partner = PartnerFactory(suspended_at=timezone.now())
    tenant = TenantFactory(partner=partner)
    own = EndpointFactory(tenant_id=None, partner_id=partner.pk)
    platform = EndpointFactory(tenant_id=None)
    emit_for(tenant.pk)
    inline.fan_out()
    assert claimed(claim(own, platform)) == {platform.pk: 1}


def test_a_suspended_tenant_does_not_hold_its_partners_endpoints():
    tenant = TenantFactory(partner=PartnerFactory(), suspended_at=timezone.now())
    of_partner = EndpointFactory(tenant_id=None, partner_id=tenant.partner_id)
    mine = EndpointFactory(tenant_id=tenant.pk)
    emit_for(tenant.pk)
    inline.fan_out()
    assert claimed(claim(of_partner, mine)) == {of_partner.pk: 1}


def test_tenancy_class_can_suspend_delivery(configure: Callable[..., None]):
    configure(TENANCY="tests.support.pipeline.tenancy.Host")
    bad, good = EndpointFactory(tenant_id="h-bad"), EndpointFactory(tenant_id="h-good")
    for endpoint in (bad, good):
        waiting(endpoint)
    assert claimed(claim(bad, good)) == {good.pk: 1}


def test_hold_expires_automatically(clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint)
    hold(endpoint)
    clock.advance(minutes=4, seconds=55)
    assert not claim(endpoint).deliveries
    clock.advance(seconds=6)
    assert len(claim(endpoint).deliveries) == 1


@pytest.mark.parametrize("name", ["disabled", "deleted"])
def test_disabling_or_deleting_endpoint_ends_due_deliveries(name: str, receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    due, later = waiting(endpoint, 2)
    Delivery.objects.filter(pk=later.pk).update(due_at=timezone.now() + timedelta(hours=1))
    if name == "disabled":
        set_state(endpoint, enabled=False)
    else:
        Endpoint.objects.update(deleted_at=timezone.now())
    lease = claim(endpoint)
    assert not lease.deliveries
    assert [(each.delivery_id, each.state, each.error) for each in lease.failed] == [
        (due.pk, "dead_lettered", f"endpoint_{name}")
    ]
    due.refresh_from_db()
    assert (due.state, due.last_error, due.attempts) == ("dead_lettered", f"endpoint_{name}", 0)
    assert not attempts_of(due)
    later.refresh_from_db()
    assert later.state == "pending"
    clock.advance(hours=2)
    run_pipeline()
    later.refresh_from_db()
    assert later.state == "dead_lettered"
    assert not receiver.requests
    check_invariants()


def test_deliveries_not_yet_due_survive_disable_and_enable(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint)
    Delivery.objects.update(due_at=timezone.now() + timedelta(hours=1))
    set_state(endpoint, enabled=False)
    run_pipeline()
    set_state(endpoint, enabled=True)
    clock.advance(hours=2)
    run_pipeline()
    assert len(receiver.requests) == 1


def test_backlog_of_dead_endpoint_is_ended_in_batches(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    monkeypatch.setattr(choice, "MAX_FINISHED_PER_LEASE", 4)
    endpoint = EndpointFactory()
    waiting(endpoint, 10)
    set_state(endpoint, enabled=False)
    lease = claim(endpoint)
    assert (len(lease.failed), lease.has_more) == (4, True)
    inline.deliver([endpoint.pk])
    assert Delivery.objects.filter(state="dead_lettered").count() == 10
    assert len([line for line in caplog.messages if "endpoint_disabled" in line]) == 6


def test_in_flight_request_is_recorded_after_disabling(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    lease = claim(endpoint)
    set_state(endpoint, enabled=False)
    assert not claim(endpoint).failed

    send(lease)()
    delivery.refresh_from_db()
    assert delivery.state == "delivered"


@pytest.mark.parametrize(
    ("window", "cap", "expected"), [(4, 100, 4), (1, 100, 1), (50, 100, 12), (50, 3, 3), (100, 1, 1)]
)
def test_lease_respects_concurrency_limit_and_max_in_flight(window: int, cap: int, expected: int):
    endpoint = EndpointFactory(state__window=window, max_in_flight=cap)
    waiting(endpoint, 12)
    lease = claim(endpoint)
    assert len(lease.deliveries) == expected
    assert lease.has_more is False, "its places are taken, or nothing is left"


def test_active_leases_count_toward_concurrency_limit_until_expiry(clock: Clock):
    endpoint = EndpointFactory(state__window=5)
    waiting(endpoint, 12)
    assert [len(claim(endpoint).deliveries) for _ in range(3)] == [5, 0, 0]
    assert seconds_until_poll(endpoint) == pytest.approx(30, abs=2), "its worker may die"
    clock.advance(seconds=31)
    assert len(claim(endpoint).deliveries) == 5


def test_active_lease_is_never_reclaimed(clock: Clock):
    endpoint = EndpointFactory(state__window=100)
    waiting(endpoint, 3)
    first = claim(endpoint)
    assert first.until - first.claimed_at == timedelta(seconds=STANDARD.total_timeout + 15)
    clock.advance(seconds=25)
    assert not claim(endpoint).deliveries
    clock.advance(seconds=6)
    again = claim(endpoint)
    assert {each.id for each in again.deliveries} == {each.id for each in first.deliveries}
    assert again.token != first.token


def test_lease_outlasts_longest_attempt():
    endpoint = EndpointFactory(policy_overrides={"total_timeout": 60})
    waiting(endpoint)
    lease = claim(endpoint)
    assert lease.until - lease.claimed_at == timedelta(seconds=75)


def test_expired_events_end_without_a_request(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint, 2, expires_at=timezone.now() + timedelta(minutes=1))
    waiting(endpoint, 1)
    clock.advance(minutes=2)
    run_pipeline()
    assert len(receiver.requests) == 1
    rows = Delivery.objects.filter(state="expired").values_list("last_error", "attempts")
    assert list(rows) == [("", 0)] * 2
    check_invariants()


@pytest.mark.parametrize(("days", "own"), [(30, None), (3, 3), (3, "host")])
def test_events_older_than_the_retention_end(
    days: int, own: Any, receiver: Receiver, clock: Clock, configure: Callable[..., None]
):
    if own == "host":
        configure(TENANCY="tests.support.pipeline.tenancy.Host")
    tenant = "h-short" if own == "host" else TenantFactory(retention_days=own).pk
    endpoint = EndpointFactory(tenant_id=tenant, state__paused_at=timezone.now())
    waiting(endpoint)
    clock.advance(days=days, minutes=-1)
    assert not claim(endpoint).failed
    set_state(endpoint, paused_at=None)
    clock.advance(minutes=2)
    run_pipeline()
    assert Delivery.objects.get().state == "expired"
    assert not receiver.requests


def test_many_expired_events_do_not_delay_others(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint, 50, expires_at=timezone.now() + timedelta(minutes=1))
    clock.advance(minutes=2)
    fresh = emit_for(endpoint)
    inline.fan_out()
    inline.deliver([endpoint.pk])
    assert receiver.ids() == [ref.id for ref in fresh]
    assert Delivery.objects.filter(state="expired").count() == 50


def test_delivery_with_missing_body_ends_without_retry(receiver: Receiver):
    endpoint = EndpointFactory()
    gone, kept = waiting(endpoint, 2)
    OutboxEntry.objects.filter(event_id=gone.event.public_id).delete()
    run_pipeline()
    gone.refresh_from_db()
    assert (gone.state, gone.last_error, gone.attempts) == ("dead_lettered", "event_unavailable", 1)
    assert receiver.ids() == [kept.event.public_id]
    check_invariants()


def test_delivery_with_missing_event_ends_without_retry(receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    delivery.event.delete()
    run_pipeline()
    assert Delivery.objects.values_list("state", "last_error").get() == ("dead_lettered", "event_unavailable")
    assert not receiver.requests


def test_oldest_due_delivery_is_sent_first():
    endpoint = EndpointFactory(state__window=2)
    first, second, third = waiting(endpoint, 3)
    now = timezone.now()
    for row, hours in ((third, 3), (first, 2), (second, 1)):
        Delivery.objects.filter(pk=row.pk).update(due_at=now - timedelta(hours=hours))
    assert [each.id for each in claim(endpoint).deliveries] == [third.pk, first.pk]


def test_delivery_is_not_sent_before_it_is_due(clock: Clock):
    endpoint = EndpointFactory()
    waiting(endpoint)
    Delivery.objects.update(due_at=timezone.now() + timedelta(seconds=60))
    assert not claim(endpoint).deliveries
    clock.advance(seconds=61)
    assert len(claim(endpoint).deliveries) == 1


def test_finished_deliveries_are_never_claimed():
    endpoint = EndpointFactory()
    waiting(endpoint)
    for state in ("delivered", "failed_permanent", "exhausted", "expired", "dead_lettered", "cancelled"):
        Delivery.objects.update(state=state)
        assert not claim(endpoint).deliveries


def test_unknown_endpoints_are_ignored():
    assert not claim_deliveries("default", Capacity(10, 10), timezone.now(), [4711, 4711]).deliveries
    assert not claim_deliveries("default", Capacity(10, 10), timezone.now(), []).deliveries


def test_freed_slot_marks_waiting_endpoint_due(receiver: Receiver):
    endpoint = EndpointFactory(state__window=2, max_in_flight=2)
    waiting(endpoint, 4)

    lease = claim(endpoint)
    assert not claim(endpoint).deliveries
    assert due_endpoint_ids() == []
    send(lease)()
    assert due_endpoint_ids() == [endpoint.pk]
    attempt(endpoint)
    assert seconds_until_poll(endpoint) is None
