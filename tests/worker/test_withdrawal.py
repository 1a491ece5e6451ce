"""A withdrawal races with a running worker."""

import pytest
from django.utils import timezone

from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import withdraw_events
from webhooks_app.actions.jobs import withdraw
from webhooks_app.models import Delivery, OutboxEntry

pytestmark = [pytest.mark.pg, committed_in_both]


@pytest.mark.parametrize("using", ["default", "second"])
def test_the_report_agrees_with_the_receiver(worker, receiver, until, configure, monkeypatch, using):
    configure(OUTBOX_DATABASES=["default", "second"])
    monkeypatch.setattr(withdraw, "BATCH_SIZE", 50)
    endpoint = EndpointFactory()
    since = timezone.now()
    emit_for(endpoint, 600, using=using)
    worker().wake()
    until(lambda: receiver.requests)

    result = withdraw_events("order.paid", since=since)

    until(lambda: not OutboxEntry.objects.using(using).filter(dispatched_at=None).exists())
    until(lambda: not Delivery.objects.filter(state="pending").exists())
    assert result.events == 600
    assert result.delivered == len(set(receiver.ids()))
