"""A worker that never receives a wake-up message still finds all work."""

from datetime import timedelta

import pytest
from django.db.models import F

from tests.support.pipeline.driving import committed_in_both
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.models import Delivery, OutboxEntry

pytestmark = committed_in_both


@pytest.mark.parametrize("outboxes", [["second"], ["default", "second"]])
def test_every_outbox_is_delivered(worker, receiver, until, configure, outboxes):
    configure(OUTBOX_DATABASES=outboxes)
    endpoint = EndpointFactory()
    worker().wake = lambda: None
    for count, outbox in enumerate(outboxes, start=1):
        emit_for(endpoint, using=outbox)
        until(lambda count=count: Delivery.objects.filter(state="delivered").count() == count)


def test_event_from_a_host_whose_clock_is_ahead_is_delivered(worker, receiver, until):
    emit_for(EndpointFactory())
    OutboxEntry.objects.update(recorded_at=F("recorded_at") + timedelta(hours=1))
    worker()
    until(lambda: receiver.requests, 20)
