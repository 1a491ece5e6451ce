"""Pruning and erasing inbound events."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.actions.builders import OPERATOR
from tests.support.actions.jobs import finished
from webhooks_app.actions.retention import erase_steps
from webhooks_app.actions.retention.erase import erase
from webhooks_app.actions.retention.prune import prune
from webhooks_app.models import HandlerRun, InboundEvent

pytestmark = pytest.mark.django_db
State = InboundEvent.State


def sent(id: str, *, days: int = 0, state: str = State.PROCESSED, tenant: str = "") -> InboundEvent:
    """Create an event that was received this many days ago."""
    at = timezone.now() - timedelta(days=days)
    return InboundEvent.objects.create(
        provider="stripe", event_id=id, tenant_id=tenant, state=state, received_at=at, body=b"{}"
    )


def test_old_events_are_pruned_unless_pending():
    sent("old", days=31)
    sent("young", days=29)
    sent("waits", days=31, state=State.PENDING)
    assert prune().inbound == 1
    assert set(InboundEvent.objects.values_list("event_id", flat=True)) == {"young", "waits"}


def test_finished_handlers_are_remembered_for_as_long_as_their_event():
    for event in (sent("old", days=40), sent("waits", days=35, state=State.PENDING), sent("young", days=9)):
        HandlerRun.objects.create(
            event_received_at=event.received_at, event_key=event.pk, handler=event.event_id
        )
    prune()
    assert set(HandlerRun.objects.values_list("handler", flat=True)) == {"waits", "young"}
    InboundEvent.objects.all().delete()
    prune()
    assert not HandlerRun.objects.exists()


def test_events_are_kept_while_providers_can_retry(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "RETENTION_DAYS": 1}
    sent("old", days=9)
    sent("repeated", days=4)
    assert prune().inbound == 1


def test_tenant_erasure_includes_inbound_events(monkeypatch):
    monkeypatch.setattr(erase_steps, "INBOUND_BATCH_SIZE", 2)
    for number in range(5):
        sent(str(number), tenant="acme")
    sent("waits", tenant="acme", state=State.PENDING)
    sent("other", tenant="globex")
    job = finished(erase(OPERATOR, tenant_id="acme"))
    assert (job.state, job.total, job.done) == ("succeeded", 6, 6)
    left = InboundEvent.objects.filter(body__isnull=False)
    assert [event.event_id for event in left] == ["other"]
    assert InboundEvent.objects.get(event_id="waits").state == State.FAILED


def test_identity_erasure_keeps_inbound_events(monkeypatch):
    sent("1", tenant="acme")
    finished(erase(OPERATOR, tenant_id="acme", identity_id="ann"))
    assert InboundEvent.objects.get().body is not None
