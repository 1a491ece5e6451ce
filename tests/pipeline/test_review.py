"""Faults that a reader found by thought: each would have stopped, doubled or misdirected something."""

from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from webhooks_app.db.transactions import db_now
from webhooks_app.models import Attempt, Delivery, Endpoint, Event, OutboxEntry
from webhooks_app.pipeline.admission import Capacity
from webhooks_app.pipeline.in_flight import InFlight, OutcomesKeptError, load_missing_configs, prepare_sending
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.send import ConfigCache, read_payloads
from webhooks_app.worker.loop import Worker

from .driving import ALIAS, attempt, attempts_of, claim, committed, committed_in_both, send_unit, waiting
from .factories import EndpointFactory


def send_without_recording(endpoint: Endpoint, senders: int = 1_000) -> tuple[InFlight, ConfigCache]:
    """Lease and send an endpoint's deliveries without recording the results."""
    held, configs = (
        claim_deliveries(ALIAS, Capacity(senders, senders), db_now(ALIAS), [endpoint.pk]),
        ConfigCache(),
    )
    sending = prepare_sending(ALIAS, held, configs)
    for unit in held.groups:
        send_unit(sending, unit, configs)
    return sending, configs


@pytest.mark.django_db
@pytest.mark.usefixtures("receiver")
def test_event_expiring_at_maximum_datetime_is_delivered():
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint, expires_at=datetime.max.replace(tzinfo=UTC))
    attempt(endpoint)
    assert [each.status for each in attempts_of(delivery)] == ["succeeded"]


@committed
@pytest.mark.usefixtures("receiver")
def test_conflicting_attempt_row_does_not_block_other_results():
    endpoint = EndpointFactory()
    first, *others = waiting(endpoint, 3)
    Delivery.objects.filter(pk=first.pk).update(attempts=1)
    sending, _ = send_without_recording(endpoint)
    record = next(iter(sending.lease.deliveries))
    assert record.id == first.pk
    Attempt.objects.create(
        id=sending.lease.token,
        delivery=first,
        endpoint=endpoint,
        number=2,
        trigger="schedule",
        status="failed",
        duration_ms=1,
        created_at=first.created_at,
    )
    with pytest.raises(OutcomesKeptError):
        sending.record_individually(ALIAS)
    assert [len(attempts_of(each)) for each in others] == [1, 1]
    assert not sending.is_fully_recorded


@pytest.mark.django_db
@pytest.mark.usefixtures("receiver")
def test_attempt_records_url_used_for_request():
    endpoint = EndpointFactory()
    (delivery,) = waiting(endpoint)
    sending, configs = send_without_recording(endpoint)
    Endpoint.objects.filter(pk=endpoint.pk).update(url="https://moved.example/", revision=2)
    waiting(endpoint)
    load_missing_configs(ALIAS, claim(endpoint), configs)
    sending.record(ALIAS)
    assert attempts_of(delivery)[0].url == endpoint.url


@pytest.mark.django_db
def test_body_is_not_read_from_outbox_row_with_different_event_id():
    (delivery,) = waiting(EndpointFactory())
    # Primary keys are reused after the outbox is restored from an earlier backup.
    OutboxEntry.objects.update(event_id="of-a-stranger", body=b"a stranger's")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body is None


@committed_in_both
def test_body_is_not_read_from_second_database_row_with_different_event_id(configure: Callable[..., None]):
    configure(OUTBOX_DATABASES=["default", "second"])
    (delivery,) = waiting(EndpointFactory(), using="second")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body
    OutboxEntry.objects.using("second").update(event_id="of-a-stranger", body=b"a stranger's")
    assert read_payloads(ALIAS, [delivery.event_id])[delivery.event_id].body is None


@pytest.mark.django_db
@pytest.mark.usefixtures("receiver")
def test_event_from_removed_database_stays_pending_without_blocking_others():
    endpoint = EndpointFactory()
    lost, other = waiting(endpoint, 2)
    Event.objects.filter(pk=lost.event_id).update(outbox_alias="dropped")
    attempt(endpoint)
    assert len(attempts_of(other)) == 1
    lost.refresh_from_db()
    assert (lost.state, lost.attempts, lost.lease_token) == ("pending", 0, None)


@committed
@pytest.mark.usefixtures("receiver")
def test_worker_with_one_sender_thread_delivers(
    worker: Callable[[], Worker], until: Callable[..., None], configure: Callable[..., None]
):
    configure(SENDER_THREADS=1, MAX_SENDER_THREADS=1)
    endpoint = EndpointFactory()
    waiting(endpoint)
    worker().wake()
    until(lambda: Attempt.objects.exists())
