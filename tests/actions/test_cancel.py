"""Canceling one or all of an endpoint's pending deliveries."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR, leased, make_delivery, make_endpoint, make_event, tenant
from tests.support.pipeline.driving import due_endpoint_ids
from webhooks_app.actions.deliveries import cancel as ending
from webhooks_app.actions.deliveries.cancel import CancelResult, cancel, cancel_pending
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint
from webhooks_app.core.states import CANCELLED, EXHAUSTED, FINAL_STATES, PENDING
from webhooks_app.exceptions import Conflict, NotFound, PermissionDenied
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.publisher import FAN_OUT
from webhooks_app.signals import delivery_ended

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def test_cancelled_delivery_keeps_its_last_error():
    row = make_delivery(make_endpoint(), attempts=3, step=3, last_error="timeout")
    done = cancel(tenant(), row)
    assert (done.state, done.last_error, done.due_at, done.attempts) == (CANCELLED, "timeout", None, 3)
    assert done.finished_at is not None
    entry = AuditEntry.objects.latest("id")
    assert (entry.action, entry.details) == ("delivery.cancelled", {"delivery": row.public_id})
    assert entry.target_id == row.endpoint.public_id
    assert EndpointState.objects.get().dead_lettered == 1


def test_signal_is_sent_after_commit(django_capture_on_commit_callbacks):
    row, received = make_delivery(make_endpoint()), []

    def listen(**values):
        received.append((values["state"], values["event_id"]))

    delivery_ended.connect(listen)
    try:
        with django_capture_on_commit_callbacks(execute=True):
            cancel(OPERATOR, row)
            assert not received
    finally:
        delivery_ended.disconnect(listen)
    assert received == [(CANCELLED, row.event.public_id)]


def test_a_cancelled_delivery_can_be_replayed():
    row = make_delivery(make_endpoint())
    cancel(OPERATOR, row)
    assert replay(OPERATOR, row.endpoint, event_ids=[row.event.public_id]).queued == 1
    row.refresh_from_db()
    assert row.state == PENDING


def test_active_lease_is_a_conflict_but_expired_lease_is_not():
    endpoint = make_endpoint()
    sending = make_delivery(endpoint, **leased())
    with pytest.raises(Conflict) as caught:
        cancel(OPERATOR, sending)
    assert caught.value.code == "delivery_in_flight"
    expired = make_delivery(endpoint, **leased(timezone.now() - DAY))
    assert cancel(OPERATOR, expired).lease_token is None


@pytest.mark.parametrize("state", sorted(FINAL_STATES))
def test_finished_delivery_is_a_conflict(state):
    row = make_delivery(make_endpoint(), state=state)
    with pytest.raises(Conflict) as caught:
        cancel(OPERATOR, row)
    assert caught.value.code == "delivery_ended"
    row.refresh_from_db()
    assert row.state == state


def test_permissions():
    row = make_delivery(make_endpoint())
    with pytest.raises(NotFound) as caught:
        cancel(tenant("other"), row)
    assert caught.value.code == "delivery_not_found"
    with pytest.raises(PermissionDenied):
        cancel(tenant(permissions=frozenset({"webhooks:read"})), row)
    with pytest.raises(NotFound):
        cancel_pending(tenant("other"), row.endpoint)
    delete_endpoint(OPERATOR, row.endpoint)
    with pytest.raises(NotFound):
        cancel(OPERATOR, row)


def test_next_delivery_in_the_ordering_group_becomes_due(wakes, django_capture_on_commit_callbacks):
    endpoint = make_endpoint()
    Endpoint.objects.filter(pk=endpoint.pk).update(ordering="subject")
    values = {"lane": "-5:order1:1", "priority": Delivery.Priority.ORDERED}
    head = make_delivery(endpoint, position=1, due_at=timezone.now() + DAY, **values)
    descheduled = make_delivery(endpoint, make_event(), position=2, **values)
    Delivery.objects.filter(pk=descheduled.pk).update(due_at=None)
    with django_capture_on_commit_callbacks(execute=True):
        cancel(OPERATOR, head)
    descheduled.refresh_from_db()
    assert descheduled.due_at <= timezone.now()
    assert (set(wakes), due_endpoint_ids()) == ({FAN_OUT}, [endpoint.pk])


def test_all_pending_deliveries_can_be_cancelled(monkeypatch):
    monkeypatch.setattr(ending, "BATCH_SIZE", 2)
    monkeypatch.setattr("webhooks_app.actions.deliveries.cancel.BATCH_SIZE", 2)
    endpoint, other = make_endpoint(), make_endpoint()
    open_ones = [make_delivery(endpoint) for _ in range(5)]
    kept = [
        make_delivery(endpoint, **leased()),
        make_delivery(endpoint, state=EXHAUSTED),
        make_delivery(other),
    ]
    before = [row.state for row in kept]
    assert cancel_pending(tenant(), endpoint) == CancelResult(5, finished=True)
    assert {row.state for row in Delivery.objects.filter(pk__in=[row.pk for row in open_ones])} == {CANCELLED}
    assert [Delivery.objects.get(pk=row.pk).state for row in kept] == before
    assert AuditEntry.objects.latest("id").action == "webhook.deliveries_cancelled"


def test_cancellation_stops_at_its_deadline_and_can_resume(monkeypatch):
    monkeypatch.setattr(ending, "BATCH_SIZE", 2)
    monkeypatch.setattr("webhooks_app.actions.deliveries.cancel.BATCH_SIZE", 2)
    endpoint = make_endpoint()
    for _ in range(3):
        make_delivery(endpoint)
    assert cancel_pending(OPERATOR, endpoint, max_seconds=-1) == CancelResult(2, finished=False)
    assert cancel_pending(OPERATOR, endpoint) == CancelResult(1, finished=True)
