"""Pruning with an outbox that is unreachable or has been restored."""

from datetime import timedelta

import pytest
from django.db import OperationalError, connections
from django.utils import timezone
from django.utils.connection import ConnectionDoesNotExist

from tests.support.actions.builders import make_event
from tests.support.actions.erasing import waiting_entry
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db.pruning_state import load_state
from webhooks_app.models import Event, OutboxEntry

pytestmark = pytest.mark.django_db(databases=["default", "second"])


def refuse(*_):
    raise OperationalError("connection refused")


@pytest.mark.slow
@pytest.mark.parametrize("batch", [1, 1000])
@pytest.mark.parametrize("alias", ["second", "gone"])
def test_other_outboxes_are_pruned(alias, batch, network):
    network(OUTBOX_DATABASES=["second", "default"])
    _, far, _, _ = [make_event() for _ in range(4)]
    far_entry = waiting_entry(far.public_id, using="second", dispatched_at=timezone.now())
    OutboxEntry.objects.filter(pk=far.outbox_id).delete()
    Event.objects.filter(pk=far.pk).update(outbox_alias=alias, outbox_id=far_entry.pk)
    waiting_entry("quarantined", set_aside_at=timezone.now())
    later = timezone.now() + timedelta(days=400)
    with (
        connections["second"].execute_wrapper(refuse),
        pytest.raises((ConnectionDoesNotExist, OperationalError)),
    ):
        prune(now=later, batch=batch)
    assert list(Event.objects.all()) == [far]
    assert not OutboxEntry.objects.exists()
    assert load_state().failing_since is not None
    Event.objects.update(outbox_alias="second")
    assert prune(now=later).events == 1
    assert not OutboxEntry.objects.using("second").exists()


def test_newer_entry_with_a_reused_key_is_kept():
    """A restored outbox gives the keys of its lost entries to new ones."""
    event = make_event()
    OutboxEntry.objects.filter(pk=event.outbox_id).update(event_id="newer")
    assert prune(now=timezone.now() + timedelta(days=400)).events == 1
    assert OutboxEntry.objects.get().event_id == "newer"
