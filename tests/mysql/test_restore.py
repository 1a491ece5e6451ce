"""Restoring the delivery database while the outbox stays in MySQL."""

from datetime import timedelta

from django.utils import timezone

from tests.support.backups import databases
from tests.support.commands import confirm, run
from tests.support.pipeline.driving import run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from webhooks_app import withdraw_events
from webhooks_app.actions.retention.prune import prune
from webhooks_app.ops.doctor.database import check_sequences

from .shop import SHOP, committed, entries

__all__ = ["databases"]

pytestmark = committed


def test_lost_events_are_sent_and_pruned(databases, receiver):
    endpoint = EndpointFactory(ordering="fifo")
    start = timezone.now()
    emit_for(endpoint, 2, using=SHOP)
    run_pipeline()
    restore = databases.back_up("default")
    lost = [event.id for event in emit_for(endpoint, 3, using=SHOP)]
    emit_for(endpoint, type="card.deleted", using=SHOP)
    run_pipeline()
    withdraw_events("card.deleted", since=start)
    restore()
    receiver.requests.clear()

    assert list(check_sequences()) == []
    assert run("webhooks_advance_sequences").code == 0
    preview = run("webhooks_recover_outbox")
    assert preview.out.startswith(f"Events to send from {SHOP}: 3\n")
    confirm(preview)
    run_pipeline()
    assert receiver.ids() == lost
    prune(now=timezone.now() + timedelta(days=400))
    assert not entries.exists()
