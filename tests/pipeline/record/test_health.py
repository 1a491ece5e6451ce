"""Endpoint health: adaptive concurrency, consecutive failures and automatic disabling."""

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.pipeline.breakers import health_of
from tests.support.pipeline.driving import (
    attempt,
    attempts_of,
    check_invariants,
    claim,
    disabled_by,
    run_pipeline,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory
from tests.support.pipeline.fixtures import Clock, Wakes
from tests.support.pipeline.receiver import OK, TIMEOUT, Receiver, reply
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints import lifecycle as enabling
from webhooks_app.core.ids import system_event_id
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState, Event
from webhooks_app.signals import endpoint_disabled
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

FAILED = reply(500)


def state_of(endpoint: Endpoint) -> EndpointState:
    return EndpointState.objects.get(pk=endpoint.pk)


def set_state(endpoint: Endpoint, **values: Any) -> None:
    EndpointState.objects.filter(pk=endpoint.pk).update(**values)


def enable(endpoint: Endpoint) -> None:
    set_state(endpoint, enabled=False)
    enabling.enable(operator("system", "test"), endpoint)


def failing(failures: int, **ago: float) -> dict[str, Any]:
    return {
        "state__consecutive_failures": failures,
        "state__first_failure_at": timezone.now() - timedelta(**ago),
    }


def test_concurrency_limit_doubles_up_to_maximum(receiver: Receiver):
    endpoint = EndpointFactory(max_in_flight=20)
    receiver.always(endpoint, reply(200, duration_ms=1_300))
    waiting(endpoint, 70)
    sizes = []
    for _ in range(5):
        lease = claim(endpoint)
        sizes.append(len(lease.groups))
        send(lease)()
    assert sizes == [4, 8, 16, 20, 20]


def test_timeout_halves_concurrency_limit_unless_others_succeed(receiver: Receiver):
    endpoint = EndpointFactory(state__window=16)
    waiting(endpoint, 3)
    receiver.script(endpoint, OK, TIMEOUT)
    attempt(endpoint)
    limits = [state_of(endpoint).window]
    for _ in range(5):
        waiting(endpoint)
        receiver.script(endpoint, TIMEOUT)
        attempt(endpoint)
        limits.append(state_of(endpoint).window)
    assert limits == [16, 8, 4, 2, 1, 1]


def test_response_time_is_smoothed(receiver: Receiver):
    endpoint = EndpointFactory()
    received = []
    for duration in (100, 1_100, 1_100):
        waiting(endpoint)
        receiver.always(endpoint, reply(200, duration_ms=duration))
        attempt(endpoint)
        received.append(state_of(endpoint).latency_ms)
    assert received == [100, 300, 460]


def test_idle_response_time_leaves_out_requests_that_may_have_queued(receiver: Receiver):
    endpoint = EndpointFactory()
    received = []
    for responses in (
        [reply(200, duration_ms=100)],
        [reply(200, duration_ms=900), reply(200, duration_ms=900)],
        [reply(502, duration_ms=1)],
        [reply(200, duration_ms=900)],
        [reply(200, duration_ms=1_100)],
    ):
        waiting(endpoint, len(responses))
        receiver.script(endpoint, *responses)
        attempt(endpoint)
        received.append(state_of(endpoint).idle_latency_ms)
    assert received == [100, 100, 100, 100, 300]


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("window", [1, 4, 100])
@pytest.mark.parametrize("slow", [reply(200, duration_ms=9_000), reply(500, duration_ms=9_000)])
def test_slow_responses_lead_to_concurrency_limit_of_seven(slow: Any, window: int, receiver: Receiver):
    endpoint = EndpointFactory(state__window=window)
    for _ in range(6):
        waiting(endpoint)
        receiver.script(endpoint, slow)
        attempt(endpoint)
    assert state_of(endpoint).window == 7


def test_consecutive_failures_are_counted_and_reset_by_success(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(state__window=100)
    waiting(endpoint, 30)
    receiver.script(endpoint, *[FAILED] * 30)
    attempt(endpoint)
    state = state_of(endpoint)
    assert state.consecutive_failures == 30
    assert state.first_failure_at is not None
    assert state.last_failure_at is not None
    clock.advance(hours=5)
    waiting(endpoint)
    receiver.script(endpoint, FAILED)
    Delivery.objects.filter(attempts=1).update(due_at=timezone.now() + timedelta(days=9))
    attempt(endpoint)
    assert state_of(endpoint).consecutive_failures == 31
    assert state_of(endpoint).first_failure_at == state.first_failure_at
    waiting(endpoint)
    attempt(endpoint)
    state = state_of(endpoint)
    assert (state.consecutive_failures, state.first_failure_at) == (0, None)
    assert state.last_success_at is not None


@pytest.mark.parametrize(("order", "expected"), [((OK, FAILED, FAILED), 2), ((FAILED, FAILED, OK), 0)])
def test_only_failures_after_the_last_success_count(order: Any, expected: int, receiver: Receiver):
    endpoint = EndpointFactory(state__consecutive_failures=50)
    waiting(endpoint, 3)
    receiver.script(endpoint, *order)
    attempt(endpoint)
    assert state_of(endpoint).consecutive_failures == expected


def test_results_are_counted_in_arrival_order(receiver: Receiver):
    endpoint = EndpointFactory(state__consecutive_failures=50)
    waiting(endpoint, 2)
    receiver.script(endpoint, FAILED, OK)
    lease = claim(endpoint)
    send(replace(lease, groups=lease.groups[::-1]))()
    assert state_of(endpoint).consecutive_failures == 0


def test_the_hundredth_failure_over_a_day_disables(receiver: Receiver, wakes: Wakes):
    endpoint = EndpointFactory(**failing(98, hours=25))
    received = []

    def listen(**values: Any) -> None:
        received.append((values["endpoint_id"], values["reason"]))

    endpoint_disabled.connect(listen)
    receiver.always(endpoint, FAILED)
    waiting(endpoint)
    attempt(endpoint)
    assert state_of(endpoint).enabled
    waiting(endpoint)
    wakes.take()
    attempt(endpoint)
    state = state_of(endpoint)
    assert (state.enabled, state.disabled_reason, state.consecutive_failures) == (False, "failing", 100)
    assert state.disabled_at is not None
    assert received == [(endpoint.public_id, "failing")]
    assert Event.objects.filter(fanned_out_at=None).exists()
    event = Event.objects.get(type="webhook.disabled")
    entry = AuditEntry.objects.get(action="webhook.disabled")
    assert (entry.actor_kind, entry.target_id, entry.tenant_id) == (
        "system",
        endpoint.public_id,
        endpoint.tenant_id,
    )
    assert entry.details == {"reason": "failing", "event_id": event.public_id}
    endpoint_disabled.disconnect(listen)


def test_a_hundred_failures_within_a_day_do_not_disable(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory(**failing(150, hours=23, minutes=50))
    receiver.always(endpoint, FAILED)
    waiting(endpoint)
    attempt(endpoint)
    assert state_of(endpoint).enabled
    clock.advance(minutes=20)
    waiting(endpoint)
    attempt(endpoint)
    assert not state_of(endpoint).enabled


def test_two_workers_at_the_threshold_disable_once(receiver: Receiver):
    """The second worker's results belong to the previous generation."""
    endpoint = EndpointFactory(**failing(99, hours=25))
    receiver.always(endpoint, FAILED)
    waiting(endpoint, 2)
    first = claim(endpoint)
    record_first = send(replace(first, groups=first.groups[:1]))
    record_second = send(replace(first, groups=first.groups[1:]))
    assert disabled_by(record_first()) == [(endpoint.pk, "failing")]
    assert disabled_by(record_second()) == []
    assert state_of(endpoint).consecutive_failures == 100
    assert Event.objects.filter(type="webhook.disabled").count() == 1
    assert set(Delivery.objects.values_list("attempts", flat=True)) == {1}


def test_reenabled_endpoint_is_not_disabled_by_one_failure(receiver: Receiver):
    endpoint = EndpointFactory(**failing(99, hours=25))
    receiver.always(endpoint, FAILED)
    waiting(endpoint)
    attempt(endpoint)
    enable(endpoint)
    waiting(endpoint)
    attempt(endpoint)
    state = state_of(endpoint)
    assert (state.enabled, state.consecutive_failures) == (True, 1)


@pytest.mark.parametrize("response", [FAILED, OK, reply(410), reply(429, retry_after="9000"), TIMEOUT])
def test_late_results_from_previous_generation_are_ignored(response: Any, receiver: Receiver):
    endpoint = EndpointFactory(state__consecutive_failures=3, state__window=16)
    waiting(endpoint)
    receiver.always(endpoint, response)
    late = send(claim(endpoint))
    enable(endpoint)
    set_state(endpoint, consecutive_failures=3)
    before = health_of(endpoint)
    assert not disabled_by(late())
    assert health_of(endpoint) == before
    assert Delivery.objects.get().attempts == 1


def test_410_disables_endpoint_and_ends_delivery(receiver: Receiver, clock: Clock):
    endpoint = EndpointFactory()
    gone, due, later = waiting(endpoint, 3)
    receiver.script(endpoint, reply(410))
    Delivery.objects.filter(pk=due.pk).update(due_at=timezone.now() + timedelta(minutes=1))
    Delivery.objects.filter(pk=later.pk).update(due_at=timezone.now() + timedelta(hours=1))
    run_pipeline()
    state = state_of(endpoint)
    assert (state.enabled, state.disabled_reason) == (False, "gone")
    gone.refresh_from_db()
    assert (gone.state, gone.last_error, gone.attempts) == ("failed_permanent", "status_410", 1)
    clock.advance(minutes=2)
    run_pipeline()
    due.refresh_from_db()
    later.refresh_from_db()
    assert (due.state, due.last_error) == ("dead_lettered", "endpoint_disabled")
    assert later.state == "pending"
    assert len(receiver.requests) == 1
    check_invariants()


@pytest.mark.parametrize(("status", "state"), [(200, "delivered"), (500, "pending")])
def test_receiver_can_request_disabling(status: int, state: str, receiver: Receiver):
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(status, webhook_delivery="disable"))
    attempt(endpoint)
    assert (state_of(endpoint).enabled, state_of(endpoint).disabled_reason) == (False, "consumer")
    delivery.refresh_from_db()
    assert delivery.state == state


def test_disabled_event_identifies_endpoint_and_reason(receiver: Receiver):
    """The event does not expose secrets in the endpoint's URL."""
    endpoint = EndpointFactory(url="https://receiver.example/S3CRET?token=S3CRET")
    (delivery,) = waiting(endpoint)
    receiver.always(endpoint, reply(410))
    attempt(endpoint)
    event = Event.objects.get(type="webhook.disabled")
    row = attempts_of(delivery)[0]
    seed = f"webhook.disabled:{endpoint.public_id}:{delivery.event.public_id}:1"
    assert event.public_id == system_event_id(at=row.created_at, seed=seed)
    body = json.loads(bytes(event.body))
    assert body["id"] == event.public_id
    assert (body["type"], body["sequence"], body["tenant_id"]) == (
        "webhook.disabled",
        None,
        endpoint.tenant_id,
    )
    assert body["data"] == {"webhook_id": endpoint.public_id, "reason": "gone"}
    assert b"S3CRET" not in bytes(event.body)
    assert "S3CRET" in row.url
    assert "token" not in row.url


def test_disabled_event_id_derives_from_causing_attempt(receiver: Receiver):
    endpoint = EndpointFactory()
    cause, other = waiting(endpoint, 2)
    receiver.script(endpoint, reply(410), FAILED)
    attempt(endpoint)
    row = attempts_of(cause)[0]
    assert row.created_at <= attempts_of(other)[0].created_at
    seed = f"webhook.disabled:{endpoint.public_id}:{cause.event.public_id}:1"
    event_id = system_event_id(at=row.created_at, seed=seed)
    assert Event.objects.get(type="webhook.disabled").public_id == event_id


def recipient_ids(endpoint: Endpoint) -> set[int]:
    event = Event.objects.get(type="webhook.disabled", about_endpoint_id=endpoint.pk)
    assert event.fanned_out_at is not None
    return set(Delivery.objects.filter(event=event).values_list("endpoint_id", flat=True))


def disable_by_410(endpoint: Endpoint, receiver: Receiver) -> None:
    waiting(endpoint)
    receiver.script(endpoint, reply(410))
    attempt(endpoint)
    inline.fan_out()


def test_disabled_event_goes_only_to_platform_and_partner(receiver: Receiver):
    partner = PartnerFactory()
    tenant = TenantFactory(partner=partner)
    subject = EndpointFactory(tenant_id=tenant.pk)
    EndpointFactory(tenant_id=tenant.pk)
    EndpointFactory(tenant_id=None, partner_id=PartnerFactory().pk)
    EndpointFactory(tenant_id=None, environment="test")
    EndpointFactory(tenant_id=None, events=["order.*"])
    of_partner = EndpointFactory(tenant_id=None, partner_id=partner.pk)
    platform = EndpointFactory(tenant_id=None)
    disable_by_410(subject, receiver)
    assert recipient_ids(subject) == {of_partner.pk, platform.pk}
    run_pipeline()
    assert any("webhook.disabled" in request.body.decode() for request in receiver.to(platform))


def test_platform_endpoint_does_not_get_its_own_disabled_event(receiver: Receiver):
    subject, other = EndpointFactory(tenant_id=None), EndpointFactory(tenant_id=None)
    disable_by_410(subject, receiver)
    set_state(subject, enabled=True)
    assert recipient_ids(subject) == {other.pk}


def test_other_partner_endpoints_get_disabled_event(receiver: Receiver):
    partner = PartnerFactory()
    subject, other = (EndpointFactory(tenant_id=None, partner_id=partner.pk) for _ in range(2))
    waiting(EndpointFactory(tenant_id=TenantFactory(partner=partner).pk))
    receiver.script(subject, reply(410))
    run_pipeline()
    inline.fan_out()
    assert recipient_ids(subject) == {other.pk}


def test_other_tenant_endpoints_get_disabled_event_if_policy_allows(
    receiver: Receiver, configure: Callable[..., None]
):
    configure(POLICIES={"loud": {"base": "standard", "notify_tenant": True}})
    subject = EndpointFactory(policy="loud")
    other = EndpointFactory(tenant_id=subject.tenant_id)
    EndpointFactory()
    disable_by_410(subject, receiver)
    assert recipient_ids(subject) == {other.pk}


def test_partner_from_tenancy_class_gets_disabled_event(receiver: Receiver, configure: Callable[..., None]):
    configure(TENANCY="tests.support.pipeline.tenancy.Host")
    subject = EndpointFactory(tenant_id="h-1")
    house = EndpointFactory(tenant_id=None, partner_id="house")
    disable_by_410(subject, receiver)
    assert recipient_ids(subject) == {house.pk}


def test_retried_recording_creates_disabled_event_once(receiver: Receiver):
    endpoint = EndpointFactory()
    waiting(endpoint)
    receiver.always(endpoint, reply(410))
    lease = claim(endpoint)
    first, second = send(lease), send(lease)
    first()
    second()
    assert Event.objects.filter(type="webhook.disabled").count() == 1
