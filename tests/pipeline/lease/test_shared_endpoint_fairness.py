"""On an endpoint that several tenants share, one tenant's backlog does not delay the others."""

import pytest

from tests.support.pipeline.driving import claim, send
from tests.support.pipeline.factories import EndpointFactory, PartnerFactory, TenantFactory, emit_for
from tests.support.pipeline.receiver import Receiver
from tests.support.plans import explained
from webhooks_app import endpoints
from webhooks_app.models import Delivery, Endpoint, EndpointState
from webhooks_app.models.delivery import QUEUED_PRIORITIES
from webhooks_app.pipeline.scheduling.scheduler_state import inline_state
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

WINDOW = 20


def shared(owner: str = "platform", **values: object) -> tuple[Endpoint, str, str]:
    """Create an endpoint that receives the events of two tenants."""
    partner = PartnerFactory()
    loud, quiet = (TenantFactory(partner=partner).pk for _ in range(2))
    partner_id = partner.pk if owner == "partner" else None
    endpoint = EndpointFactory(tenant_id=None, partner_id=partner_id, state__window=WINDOW, **values)
    return endpoint, loud, quiet


@pytest.mark.slow
@pytest.mark.parametrize("owner", ["partner", "platform"])
@pytest.mark.parametrize("priority", QUEUED_PRIORITIES)
def test_backlog_of_one_tenant_does_not_delay_another(owner: str, priority: int, receiver: Receiver):
    """At 200 requests per second, an event queued behind 10,000 others would wait almost a minute."""
    endpoint, loud, quiet = shared(
        owner, ordering="subject" if priority == Delivery.Priority.ORDERED else "none"
    )
    for index in range(300):
        emit_for(loud, owner=("order", str(index)))
    inline.fan_out()
    others = {each.id for index in range(12) for each in emit_for(quiet, owner=("order", str(index)))}
    inline.fan_out()
    Delivery.objects.filter(lane=None).update(priority=priority)
    while not others <= set(receiver.ids()):
        assert len(receiver.requests) <= 150, "the oldest, then a full turn of each; the window grows"
        send(claim(endpoint))()
    inline.deliver([endpoint.pk])
    assert len(receiver.requests) == len(set(receiver.ids())) == 312


def count_requests_until(endpoint: Endpoint, event_ids: list[str], receiver: Receiver) -> int:
    """Send the endpoint's deliveries until these events have arrived, and return the number of requests."""
    while Delivery.objects.filter(endpoint=endpoint, event__public_id__in=event_ids, state="pending"):
        lease = claim(endpoint)
        assert lease.deliveries
        send(lease)()
    return len(receiver.to(endpoint))


def test_replayed_backlog_of_one_tenant_does_not_delay_another(receiver: Receiver):
    source, loud, quiet = shared()
    event_ids = [event.id for event in (*emit_for(loud, 288), *emit_for(quiet, 12))]
    inline.fan_out()
    target, _, _ = shared()
    for start in range(0, 300, 100):
        endpoints.replay(source, event_ids[start : start + 100], to=target)
    assert count_requests_until(target, event_ids[-12:], receiver) <= 150


def test_dead_letters_of_one_tenant_do_not_delay_another(receiver: Receiver):
    target, loud, quiet = shared(events=[])
    source, _, _ = shared(dead_letter_to=target.public_id)
    event_ids = [event.id for event in (*emit_for(loud, 288), *emit_for(quiet, 12))]
    inline.fan_out()
    EndpointState.objects.filter(endpoint=source).update(enabled=False)
    inline.deliver([source.pk])
    assert Delivery.objects.filter(endpoint=target).count() == 300
    assert count_requests_until(target, event_ids[-12:], receiver) <= 150


def test_deliveries_without_round_robin_key_are_not_starved(receiver: Receiver):
    """Older releases create such deliveries."""
    endpoint, loud, quiet = shared()
    old = {each.id for each in emit_for(quiet, 5)}
    inline.fan_out()
    Delivery.objects.update(turn=None)
    for _ in range(20):
        emit_for(loud, WINDOW)
        inline.fan_out()
        send(claim(endpoint))()
        if old <= set(receiver.ids()):
            return
    pytest.fail("they were not sent")


@pytest.mark.pg
@pytest.mark.usefixtures("truncated_tables")
def test_round_robin_queries_use_index():
    endpoint, loud, quiet = shared()
    emit_for(loud, 300)
    emit_for(quiet, 300)
    inline.fan_out()
    inline_state.tenant_cursors[endpoint.pk, Delivery.Priority.LIVE] = -1
    with explained(analyze=True) as plans:
        assert len(claim(endpoint).deliveries) == WINDOW
    assert "webhooks_delivery_turn" in plans.indexes()
