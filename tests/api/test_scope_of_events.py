"""A tenant's or partner's key stops an event outside its scope only if that scope created the event."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.api.fixtures import OPERATOR
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.fixtures import clock, receiver, wait
from webhooks_app import emit, endpoints
from webhooks_app.actions.retention.erase import erase
from webhooks_app.models import Endpoint, Event, OutboxEntry
from webhooks_app.worker.jobs import run_jobs

__all__ = ["clock", "receiver", "wait"]

OWNERS = {"platform": {"tenant_id": None}, "partner": {"tenant_id": None, "partner_id": "p"}}


def create_event(api, creator, **fields):
    """Create an event of tenant a, with `emit()` if the creator is the project, and return its ID."""
    if creator == "project":
        return emit("order.paid", {}, tenant="a", **fields).id
    response = api(creator).post("/events", {"type": "order.paid", "data": {}, "tenant_id": "a", **fields})
    assert response.status_code == 202, response.text
    return response.json()["id"]


def create_delayed_event(api, creator, **fields):
    deliver_at = timezone.now() + timedelta(hours=1)
    return create_event(
        api, creator, deliver_at=deliver_at if creator == "project" else deliver_at.isoformat(), **fields
    )


@pytest.mark.slow
@pytest.mark.parametrize("is_fanned_out", [False, True])
@pytest.mark.parametrize(
    ("creator", "caller", "owner", "is_allowed"),
    [
        ("project", "tenant:a", "platform", False),
        ("project", "tenant:a", "partner", False),
        ("project", "partner:p", "platform", False),
        ("platform", "tenant:a", "platform", False),
        ("partner:p", "tenant:a", "partner", False),
        ("project", "partner:p", "partner", True),
        ("project", "platform", "platform", True),
        ("tenant:a", "tenant:a", "platform", True),
        ("tenant:a", "partner:p", "platform", True),
        ("partner:p", "partner:p", "platform", True),
    ],
)
def test_canceling(api, receiver, wait, creator, caller, owner, is_allowed, is_fanned_out):
    EndpointFactory(**OWNERS[owner])
    event_id = create_delayed_event(api, creator)
    if is_fanned_out:
        wait(seconds=0)
    response = api(caller).post(f"/events/{event_id}/cancel")
    assert response.status_code == (200 if is_allowed else 403)
    wait(seconds=0)
    wait(hours=2)
    assert receiver.ids() == ([] if is_allowed else [event_id])


def test_tenant_cancels_an_event_that_only_it_receives(api, receiver, wait):
    EndpointFactory(tenant_id="a")
    EndpointFactory(tenant_id=None, events=["invoice.*"])
    EndpointFactory(tenant_id=None, partner_id="q")
    event_id = create_delayed_event(api, "project")
    wait(seconds=0)
    assert api("tenant:a").post(f"/events/{event_id}/cancel").status_code == 200
    wait(hours=2)
    assert receiver.ids() == []


@pytest.mark.parametrize("change", ["disabled before", "unsubscribed after"])
def test_endpoint_that_can_still_get_the_event_prevents_canceling(api, wait, change):
    endpoint = EndpointFactory(tenant_id=None)
    if change == "disabled before":
        endpoints.update(endpoint.public_id, enabled=False)
    event_id = create_delayed_event(api, "project")
    wait(seconds=0)
    if change == "unsubscribed after":  # A job has yet to cancel the delivery.
        Endpoint.objects.update(events=["invoice.*"])
    assert api("tenant:a").post(f"/events/{event_id}/cancel").status_code == 403


@pytest.mark.slow
@pytest.mark.parametrize("event_type", ["order.paid", "order.deleted"])
@pytest.mark.parametrize(
    ("creator", "caller"),
    [("project", "tenant:a"), ("platform", "partner:p"), ("partner:p", "tenant:a"), ("tenant:a", "tenant:a")],
)
def test_superseding(api, receiver, wait, creator, caller, event_type):
    EndpointFactory(tenant_id=None, debounce={"quiet_seconds": 30})
    first = create_event(api, creator, subject="order/7")
    second = create_event(api, caller, subject="order/7", type=event_type)
    wait(seconds=0)
    wait(minutes=1)
    is_superseded = creator == caller and event_type == "order.paid"
    assert receiver.ids() == ([second] if is_superseded else [first, second])


@pytest.mark.slow
@pytest.mark.parametrize("fate", ["in the outbox", "canceled", "erased", "pruned later"])
@pytest.mark.parametrize("caller", ["tenant:a", "partner:p"])
def test_taking_an_event_id(api, receiver, wait, caller, fate):
    EndpointFactory(tenant_id=None)
    taken_id = create_delayed_event(api, caller, event_id="suspend-7")
    if fate != "in the outbox":
        wait(seconds=0)
    if fate == "canceled":
        api(caller).post(f"/events/{taken_id}/cancel")
    if fate == "erased":
        erase(OPERATOR, tenant_id="a")
        while run_jobs():
            pass
    event_id = create_event(api, "platform", event_id="suspend-7")
    assert event_id != taken_id
    wait(seconds=0)
    if fate == "pruned later":
        Event.objects.filter(public_id=taken_id).delete()
        OutboxEntry.objects.filter(event_id=taken_id).delete()
    assert create_event(api, "platform", event_id="suspend-7") == event_id
    wait(seconds=0)
    assert receiver.ids() == [event_id]


def test_batch_with_a_taken_id_keeps_its_order(api):
    EndpointFactory(tenant_id=None)
    create_event(api, "tenant:a", event_id="first")
    fields = {"type": "order.paid", "data": {}, "tenant_id": "a", "owner": {"kind": "order", "id": "7"}}
    events = [{**fields, "event_id": name} for name in ("first", "second", "first")]
    refs = api("platform").post("/events/batch", {"events": events}).json()["data"]
    assert [(ref["sequence"], ref["created"]) for ref in refs] == [(1, True), (2, True), (1, False)]


@pytest.mark.parametrize(
    ("first", "second", "owner"), [("platform", "tenant:a", None), ("tenant:a", "platform", "a")]
)
def test_event_id_is_still_shared_where_nothing_is_lost(api, first, second, owner):
    EndpointFactory(tenant_id=owner)
    assert create_event(api, first, event_id="order-7") == create_event(api, second, event_id="order-7")
