"""After a database has lost commits, it assigns their primary keys and revisions to other rows."""

import pytest
from django.db import connections

from tests.support.pipeline.driving import ALIAS, claim, committed_in_both, send, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import reply
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.record.write import release_lease
from webhooks_app.worker import inline


def lose_and_reuse(endpoint):
    """Remove an endpoint with its deliveries, and return another tenant's endpoint with the same key."""
    Delivery.objects.all().delete()
    Attempt.objects.all().delete()
    Endpoint.objects.filter(pk=endpoint.pk).delete()
    return EndpointFactory(pk=endpoint.pk, updated_at=endpoint.updated_at)


def read_health(endpoint):
    columns = ("enabled", "blocked_at", "consecutive_failures", "delivered", "retried", "failed")
    return EndpointState.objects.values(*columns).get(pk=endpoint.pk)


@pytest.mark.django_db
@pytest.mark.parametrize("status", [200, 410, 500, None])
def test_waiting_result_is_not_recorded_for_other_rows(receiver, status):
    lost = EndpointFactory()
    [lost_delivery] = waiting(lost)
    receiver.always(lost, reply(status or 200))
    lease = claim(lost)
    record = send(lease) if status else lambda: release_lease(ALIAS, lease)
    endpoint = lose_and_reuse(lost)
    waiting(endpoint)
    Delivery.objects.update(id=lost_delivery.pk)
    before = read_health(endpoint), Delivery.objects.values().get()
    record()
    assert (read_health(endpoint), Delivery.objects.values().get()) == before
    assert not Attempt.objects.exists()


@pytest.mark.pg
@committed_in_both
def test_entry_with_a_reused_key_is_not_marked_as_dispatched(receiver, configure, monkeypatch):
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory()
    emit_for(endpoint, using="second")
    entries = OutboxEntry.objects.using("second")
    lost_key = entries.get().pk
    run_transaction = batch.run_transaction
    new_events = []

    def fail_over_before_outbox_update(alias, work, **options):
        if alias == "second" and not new_events:
            connections["second"].close()
            entries.all().delete()
            new_events.extend(emit_for(endpoint, using="second"))
            entries.update(id=lost_key)
        return run_transaction(alias, work, **options)

    monkeypatch.setattr(batch, "run_transaction", fail_over_before_outbox_update)
    inline.run()
    inline.run()
    assert new_events[0].id in {dict(request.headers)["webhook-id"] for request in receiver.requests}
