"""After a database has lost commits, it assigns their primary keys and revisions to other rows."""

from contextlib import closing

import pytest
import standardwebhooks
from django.db import connections, transaction

from tests.support.pipeline.driving import ALIAS, claim, committed_in_both, send, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import headers_of, reply
from webhooks_app import broadcast, endpoints
from webhooks_app.db.transactions import db_now, open_cursor
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, OutboxEntry
from webhooks_app.pipeline.fan_out import batch
from webhooks_app.pipeline.fan_out.entries import quarantine_entry, read_entries
from webhooks_app.pipeline.record.write import release_lease
from webhooks_app.pipeline.sending.send import ConfigCache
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
def test_cached_endpoint_is_not_used_for_another_with_its_key(receiver):
    lost = EndpointFactory()
    configs = ConfigCache()
    waiting(lost)
    send(claim(lost), configs=configs)()
    endpoint = lose_and_reuse(lost)
    waiting(endpoint)
    send(claim(endpoint), configs=configs)()
    assert [request.url for request in receiver.requests] == [lost.url, endpoint.url]


@pytest.mark.django_db
def test_lease_is_not_sent_to_an_endpoint_that_has_taken_its_key(receiver):
    lost = EndpointFactory()
    waiting(lost)
    lease = claim(lost)
    lose_and_reuse(lost)
    send(lease)()
    assert not receiver.requests


@pytest.mark.django_db
def test_lost_secret_does_not_sign_after_the_rotation_is_repeated(receiver, clock):
    endpoint = EndpointFactory()
    configs = ConfigCache()
    for _ in range(2):
        clock.advance(seconds=1)
        with transaction.atomic():
            secret = endpoints.rotate(endpoint.public_id).secret
            waiting(endpoint)
            send(claim(endpoint), configs=configs)()
            transaction.set_rollback(True)
        request = receiver.requests[-1]
        standardwebhooks.Webhook(secret).verify(request.body, headers_of(request))


@pytest.mark.pg
@committed_in_both
def test_event_that_a_former_primary_lacks_waits(receiver, configure):
    """Another worker has already found the outbox's new primary, and has fanned out an event from there."""
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory()
    emit_for(endpoint, using="second")
    inline.fan_out()
    OutboxEntry.objects.using("second").all().delete()
    with closing(connections["second"]) as outbox:
        outbox.cursor().execute("SET default_transaction_read_only = on")
        send(claim(endpoint))()
    assert Delivery.objects.values_list("state", "attempts").get() == ("pending", 0)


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
@pytest.mark.parametrize("lost", ["event", "broadcast"])
def test_entry_with_a_reused_key_is_not_taken_for_the_lost_one(receiver, configure, monkeypatch, lost):
    configure(OUTBOX_DATABASES=["default", "second"])
    endpoint = EndpointFactory()
    if lost == "event":
        emit_for(endpoint, using="second")
    else:
        with transaction.atomic(using="second"):
            broadcast("terms.updated", {}, using="second")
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


@pytest.mark.django_db
def test_entry_with_a_reused_key_is_not_quarantined(receiver):
    endpoint = EndpointFactory()
    emit_for(endpoint)
    with open_cursor(ALIAS) as tx:
        [lost] = read_entries(tx, [OutboxEntry.objects.get().pk], same_database=True)
    OutboxEntry.objects.all().delete()
    [event] = emit_for(endpoint)
    OutboxEntry.objects.update(id=lost.id)
    quarantine_entry(ALIAS, lost, db_now(ALIAS))
    inline.run()
    assert receiver.ids(endpoint) == [event.id]
