"""A small fan-out claims its deliveries in the same transaction, without delaying any others."""

import time
from datetime import timedelta

from django.db import OperationalError
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    check_invariants,
    committed,
    committed_in_both,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app.core.passes import PAUSE_SECONDS
from webhooks_app.destinations.base import run_steps
from webhooks_app.models import Delivery, EndpointState, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.lease.claim import claim_due
from webhooks_app.pipeline.scheduling.admission import Capacity
from webhooks_app.pipeline.sending.send import post
from webhooks_app.worker import loop


class LoopSenders:
    """Senders whose requests progress only while the worker waits, as with libcurl."""

    max_requests = 256

    def __init__(self):
        self.submitted = []
        self.submit = self.submitted.append
        self.wake = self.close = lambda: None
        self.catch_up = lambda get_record_time: ()

    def wait(self, seconds):
        while self.submitted:
            run_steps(self.submitted.pop(0), post)
        time.sleep(min(seconds, 0.01))


@committed
def test_stream_of_one_tenant_does_not_delay_another_tenants_retry(receiver, worker, until, monkeypatch):
    busy, other = EndpointFactory(tenant_id="busy"), EndpointFactory(tenant_id="other")
    waiting(other)
    EndpointState.objects.update(window=100, due_at=None, next_at=None)
    real_fan_out = loop.fan_out_batch

    def fan_out_slowly(*args):
        """Take as long as the pause, as with a remote database, and keep the stream going."""
        result = real_fan_out(*args)
        time.sleep(PAUSE_SECONDS)
        if len(receiver.to(busy)) == 9:
            due_at = timezone.now() - timedelta(milliseconds=1)
            Delivery.objects.filter(endpoint=other).update(due_at=due_at)
            EndpointState.objects.filter(pk=other.pk).update(due_at=due_at, next_at=due_at)
        if not receiver.to(other) and len(receiver.to(busy)) < 150:
            emit_for(busy, 3)
        return result

    monkeypatch.setattr(loop, "build_senders", LoopSenders)
    monkeypatch.setattr(loop, "fan_out_batch", fan_out_slowly)
    emit_for(busy, 3)
    worker()
    until(lambda: receiver.to(other))
    assert len(receiver.to(busy)) < 50


@committed_in_both
def test_lease_survives_an_error_in_a_separate_outbox(receiver, configure, monkeypatch):
    def fail(*args):
        raise OperationalError("the outbox database is unavailable")

    configure(OUTBOX_DATABASES=["default", "second"])
    emit_for(EndpointFactory(), using="second")
    with monkeypatch.context() as patch:
        patch.setattr(batch, "mark_dispatched", fail)
        patch.setattr("webhooks_app.db.transactions._RETRY_DELAYS_SECONDS", ())
        result = batch.fan_out_batch(
            ALIAS, "second", lambda lock, due_at: claim_due(lock, Capacity(100, 100), due_at=due_at)
        )
    send(result.lease)()
    batch.fan_out_batch(ALIAS, "second")
    assert Delivery.objects.get().state == "delivered"
    assert OutboxEntry.objects.using("second").get().dispatched_at is not None
    assert len(receiver.requests) == 1
    check_invariants()
