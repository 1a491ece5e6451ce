"""A worker that never receives a wake-up message still finds all work."""

from datetime import timedelta

import pytest
from django.db.models import F

from webhooks_app.models import Delivery, OutboxEntry
from webhooks_app.worker import loop
from webhooks_app.worker.polling import Poller

from .driving import ALIAS, committed_in_both
from .factories import EndpointFactory, emit_for

pytestmark = committed_in_both


@pytest.mark.parametrize("pool_index", [None, 1])
@pytest.mark.parametrize("outboxes", [["second"], ["default", "second"]])
def test_every_outbox_is_delivered(worker, receiver, until, configure, outboxes, pool_index):
    configure(OUTBOX_DATABASES=outboxes)
    endpoint = EndpointFactory()
    for count, outbox in enumerate(outboxes, start=1):
        emit_for(endpoint, using=outbox)
        running = loop.worker(pool_index)
        running.wake = lambda: None
        until(lambda count=count: Delivery.objects.filter(state="delivered").count() == count)


def test_first_poll_on_standby_finds_a_separate_outbox(configure):
    configure(OUTBOX_DATABASES=["default", "second"])
    emit_for("acme", using="second")
    assert Poller(ALIAS, idle=0.25, pool_index=1).poll(is_full=False).outboxes == ["second"]


def test_event_from_a_host_whose_clock_is_ahead_is_delivered(worker, receiver, until):
    """The event does not look overdue for an hour."""
    emit_for(EndpointFactory())
    OutboxEntry.objects.update(recorded_at=F("recorded_at") + timedelta(hours=1))
    loop.worker(1)
    until(lambda: receiver.requests, 20)
