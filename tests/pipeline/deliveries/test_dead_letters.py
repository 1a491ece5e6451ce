"""Permanently failed deliveries are forwarded to a dead-letter endpoint."""

import json
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, tenant
from tests.support.pipeline.driving import attempt, committed, run_pipeline, tick, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, headers_of, reply
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.update import update_endpoint
from webhooks_app.exceptions import InvalidRequest
from webhooks_app.models import Delivery, Endpoint

pytestmark = pytest.mark.django_db


def pair(**values: Any) -> tuple[Endpoint, Endpoint]:
    """Return an endpoint and its dead-letter endpoint."""
    letters = EndpointFactory(events=[], tenant_id="acme", **values)
    return EndpointFactory(dead_letter_to=letters.public_id, tenant_id="acme"), letters


FINAL = reply(500, webhook_delivery="abort-message")


def test_permanently_failed_event_goes_to_dead_letter_endpoint(receiver: Receiver):
    endpoint, letters = pair()
    receiver.always(endpoint, FINAL)
    waiting(endpoint, 3)
    run_pipeline()
    failed, sent = receiver.to(endpoint), receiver.to(letters)
    assert len(failed) == len(sent) == 3
    assert {request.body for request in sent} == {request.body for request in failed}
    headers = headers_of(sent[0])
    assert headers["x-webhookid"] == endpoint.public_id
    assert (headers["x-webhookerror"], headers["x-webhookattempts"]) == ("aborted_by_consumer", "1")
    assert Delivery.objects.filter(endpoint=letters, state="delivered").count() == 3


@pytest.mark.parametrize("ordering", ["none", "fifo"])
def test_event_that_expires_behind_a_rate_limit_is_forwarded(ordering: str, receiver: Receiver, clock: Clock):
    endpoint, letters = pair()
    Endpoint.objects.filter(pk=endpoint.pk).update(
        ordering=ordering, rate_limit={"per_second": 0.001, "burst": 1}
    )
    events = emit_for(endpoint, 3, expires_at=timezone.now() + timedelta(minutes=10))
    tick()
    assert len(receiver.requests) == 1
    clock.advance(minutes=11)
    tick()
    assert receiver.ids(endpoint) + receiver.ids(letters) == [event.id for event in events]
    assert {headers_of(request)["x-webhookerror"] for request in receiver.to(letters)} == {"expired"}


@pytest.mark.parametrize(("earlier_error", "kept"), [("timeout", "timeout"), ("event_unavailable", "")])
def test_delivery_that_expires_during_a_pause_keeps_its_error(
    earlier_error: str, kept: str, receiver: Receiver, clock: Clock
):
    endpoint, letters = pair()
    Endpoint.objects.filter(pk=endpoint.pk).update(policy_overrides={"time_to_live": 600})
    (delivery,) = waiting(endpoint)
    Delivery.objects.update(last_error=earlier_error)
    endpoints.pause(endpoint)
    tick()
    clock.advance(minutes=11)
    endpoints.resume(endpoint)
    tick()
    delivery.refresh_from_db()
    assert (delivery.state, delivery.last_error) == ("expired", kept)
    assert receiver.ids() == receiver.ids(letters) == [delivery.event.public_id]


def test_event_past_its_retention_period_is_not_forwarded(receiver: Receiver, clock: Clock):
    endpoint, _ = pair()
    waiting(endpoint)
    clock.advance(days=31)
    tick()
    assert Delivery.objects.values_list("state", "last_error").get() == ("expired", "event_unavailable")


def test_cloudevents_attributes_mark_dead_letter(receiver: Receiver):
    formats = [
        {
            "format": "cloudevents",
            "source": "/shop",
            "payload_mode": "thin",
            "fields": [],
            "acknowledged_fields": [],
            "since": 0.0,
        }
    ]
    endpoint, letters = pair(formats=formats)
    receiver.always(endpoint, FINAL)
    waiting(endpoint)
    run_pipeline()
    (request,) = receiver.to(letters)
    event = json.loads(request.body)
    assert event["webhookid"] == endpoint.public_id
    assert (event["webhookerror"], event["webhookattempts"]) == ("aborted_by_consumer", 1)
    assert event["specversion"] == "1.0"


def test_dead_letter_is_not_forwarded_again(receiver: Receiver):
    endpoint, letters = pair()
    Endpoint.objects.filter(pk=letters.pk).update(dead_letter_to=endpoint.public_id)
    for each in (endpoint, letters):
        receiver.always(each, FINAL)
    waiting(endpoint)
    run_pipeline()
    assert len(receiver.requests) == 2
    assert set(Delivery.objects.values_list("state", flat=True)) == {"failed_permanent"}


def test_subscribed_dead_letter_endpoint_gets_event_once(receiver: Receiver):
    endpoint, letters = pair()
    Endpoint.objects.filter(pk=letters.pk).update(events=["*"])
    receiver.always(endpoint, FINAL)
    emit_for(endpoint.tenant_id)
    run_pipeline()
    assert len(receiver.to(letters)) == 1


def test_pending_deliveries_of_disabled_endpoint_are_forwarded(receiver: Receiver):
    endpoint, letters = pair()
    waiting(endpoint, 5)
    update_endpoint(tenant(endpoint.tenant_id), endpoint, {"enabled": False})
    run_pipeline()
    assert len(receiver.to(letters)) == 5


def test_dead_letter_endpoint_must_have_same_owner(receiver: Receiver):
    endpoint, letters = pair()
    other = EndpointFactory(tenant_id="somebody-else")
    owner = tenant(endpoint.tenant_id)
    for wrong in (other.public_id, endpoint.public_id, "whk_none", 5):
        with pytest.raises(InvalidRequest, match="dead_letter_to"):
            update_endpoint(owner, endpoint, {"dead_letter_to": wrong})
    assert update_endpoint(owner, endpoint, {"dead_letter_to": None}).endpoint.dead_letter_to is None
    assert update_endpoint(owner, endpoint, {"dead_letter_to": letters.public_id}).endpoint.dead_letter_to


@committed
@pytest.mark.parametrize("separately", [False, True])
def test_shared_target_gets_one_letter_per_failed_endpoint(receiver: Receiver, separately: bool):
    first, letters = pair()
    endpoints = [
        first,
        *(EndpointFactory(dead_letter_to=letters.public_id, tenant_id="acme") for _ in range(2)),
    ]
    for endpoint in endpoints:
        receiver.always(endpoint, FINAL)
    event_id = waiting(first)[0].event.public_id
    if separately:
        attempt(first)
    run_pipeline()
    for endpoint in endpoints:  # A second failure at the same endpoint adds no letter.
        replay(OPERATOR, endpoint, event_ids=[event_id])
    run_pipeline()
    assert len(receiver.to(first)) == 2
    requests = receiver.to(letters)
    assert sorted(headers_of(each)["x-webhookid"] for each in requests) == sorted(
        each.public_id for each in endpoints
    )
    assert len(set(receiver.ids(letters))) == 3
    bodies = [json.loads(each.body) for each in requests]
    assert [body["replay"]["original_event_id"] for body in bodies if body["id"] != event_id] == [
        event_id
    ] * 2
