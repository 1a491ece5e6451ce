"""Polling finds due work. The periodic sweep repairs missing poll times and sends due warnings."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone

from tests.support.pipeline.driving import (
    ALIAS,
    claim,
    committed,
    due_endpoint_ids,
    in_threads,
    seconds_until_poll,
    send,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import Clock
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.models import Delivery, Endpoint, EndpointState, Event, PipelineLock
from webhooks_app.pipeline.scheduling import repair
from webhooks_app.pipeline.statistics.totals import SWEEP_REPAIRS, read_totals
from webhooks_app.worker import inline, polling, sweep

pytestmark = pytest.mark.django_db


def clear_poll_times() -> None:
    """Clear the poll times, as after a write by an older release or a manual edit."""
    EndpointState.objects.update(next_at=None, due_at=None)


def test_idle_system_has_no_work():
    EndpointFactory()
    found = polling.poll_database(ALIAS)
    assert (found.outboxes, found.next_at) == ([], None)


def test_poll_finds_outbox_and_operational_events(receiver: Receiver):
    emit_for("acme")
    assert polling.poll_database(ALIAS).outboxes == ["default"]
    inline.fan_out()
    assert polling.poll_database(ALIAS).outboxes == []
    Event.objects.update(outbox_id=None, fanned_out_at=None)
    assert polling.poll_database(ALIAS).outboxes == [None]


def test_poll_finds_earliest_next_poll_time():
    early, late = EndpointFactory(), EndpointFactory()
    now = timezone.now()
    for endpoint, seconds in ((late, 20), (early, 3)):
        EndpointState.objects.filter(pk=endpoint.pk).update(next_at=now + timedelta(seconds=seconds))
    assert polling.poll_database(ALIAS).next_at == now + timedelta(seconds=3)
    since = now + timedelta(seconds=5)
    assert polling.poll_database(ALIAS, since).next_at == now + timedelta(seconds=20)


def test_sweep_restores_missing_poll_time(receiver: Receiver):
    """Losing the poll time never loses a delivery."""
    endpoint, idle = EndpointFactory(), EndpointFactory()
    waiting(endpoint)
    clear_poll_times()
    assert not inline.run()
    sweep.run_sweep(ALIAS)
    assert due_endpoint_ids() == [endpoint.pk]
    assert seconds_until_poll(idle) is None
    inline.run()
    assert Delivery.objects.get().state == "delivered"


def test_repairs_are_counted_and_logged(caplog: pytest.LogCaptureFixture):
    for endpoint in EndpointFactory.create_batch(2):
        waiting(endpoint, 3)
    sweep.run_sweep(ALIAS)
    assert read_totals()[SWEEP_REPAIRS, ""] == 0
    assert not caplog.records
    for expected in (2, 4):
        clear_poll_times()
        sweep.run_sweep(ALIAS)
        sweep.run_sweep(ALIAS)
        assert read_totals()[SWEEP_REPAIRS, ""] == expected
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 2
    assert "overlooked deliveries at 2 endpoints" in caplog.text


def test_delivery_older_than_endpoint_due_time_is_not_skipped(receiver: Receiver):
    """An older release does not set the due time, and the first new delivery sets it to the current time."""
    endpoint = EndpointFactory()
    (old,) = waiting(endpoint)
    Delivery.objects.update(due_at=timezone.now() - timedelta(minutes=1))
    EndpointState.objects.update(due_at=timezone.now(), next_at=timezone.now())
    emit_for(endpoint)
    inline.run()
    old.refresh_from_db()
    assert old.state == "pending"
    sweep.run_sweep(ALIAS)
    inline.run()
    assert not Delivery.objects.exclude(state="delivered").exists()


def test_sweep_resets_poll_time_of_obsolete_probe(receiver: Receiver):
    """Resuming an endpoint with an older release closes the breaker without updating the poll time."""
    waiting(EndpointFactory())
    EndpointState.objects.update(next_at=timezone.now() + timedelta(minutes=9))
    assert not inline.run()
    sweep.run_sweep(ALIAS)
    assert inline.run() == 1


def test_sweep_covers_all_endpoints(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(repair, "ENDPOINTS_PER_SWEEP", 3)
    endpoints = EndpointFactory.create_batch(7)
    for endpoint in endpoints:
        waiting(endpoint)
    found = []
    for _ in range(4):
        clear_poll_times()
        sweep.run_sweep(ALIAS)
        found += due_endpoint_ids()
    assert found == [*(endpoint.pk for endpoint in endpoints), *(each.pk for each in endpoints[:3])]


@pytest.mark.parametrize(
    "gate", [{"paused_at": timezone.now()}, {"hold_until": timezone.now() + timedelta(days=9)}]
)
def test_held_endpoint_is_not_due_for_polling(gate: dict[str, Any]):
    endpoint = EndpointFactory()
    waiting(endpoint, 2)
    EndpointState.objects.update(**gate)
    # The endpoint is polled once to record when the hold began.
    assert not claim(endpoint).deliveries
    sweep.run_sweep(ALIAS)
    assert due_endpoint_ids() == []


def test_endpoint_is_due_when_hold_ends(clock: Clock):
    endpoint = EndpointFactory(state__hold_until=timezone.now() + timedelta(minutes=1))
    waiting(endpoint)
    assert not claim(endpoint).deliveries
    assert seconds_until_poll(endpoint) == pytest.approx(60, abs=5)
    clock.advance(seconds=61)
    assert claim(endpoint).deliveries


def test_due_deliveries_of_disabled_and_deleted_endpoints_are_ended():
    disabled, deleted = EndpointFactory(), EndpointFactory()
    for endpoint in (disabled, deleted):
        waiting(endpoint)
    EndpointState.objects.filter(pk=disabled.pk).update(enabled=False, paused_at=timezone.now())
    Endpoint.objects.filter(pk=deleted.pk).update(deleted_at=timezone.now())
    inline.run()
    assert Delivery.objects.filter(state="dead_lettered").count() == 2
    assert due_endpoint_ids() == []


@pytest.mark.parametrize("wait", [2, 3600])
def test_poll_time_is_set_to_next_retry(wait: int, receiver: Receiver):
    """Retries do not use delayed messages, so broker timeouts cannot affect them."""
    endpoint = EndpointFactory(policy_overrides={"waits": [wait] * 2, "jitter": 0}, state__window=100)
    waiting(endpoint, 2)
    receiver.always(endpoint, reply(500))
    lease = claim(endpoint)
    send(lease)()
    assert seconds_until_poll(endpoint) <= wait <= seconds_until_poll(endpoint, lease)


def test_open_breaker_defers_poll_until_next_probe(receiver: Receiver):
    breaker = {"failures": 1, "open_seconds": 30}
    endpoint = EndpointFactory(policy_overrides={"waits": [1, 1], "jitter": 0, "breaker": breaker})
    waiting(endpoint)
    receiver.always(endpoint, reply(500))
    lease = claim(endpoint)
    send(lease)()
    assert seconds_until_poll(endpoint) <= 30 <= seconds_until_poll(endpoint, lease)


def test_sweep_records_its_last_run():
    sweep.run_sweep(ALIAS)
    seen = PipelineLock.objects.get(name="tick").value
    assert abs(seen - timezone.now().timestamp()) < 60


@committed
@pytest.mark.pg
def test_locked_endpoint_is_left_for_next_sweep():
    busy, free = EndpointFactory(), EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint)
    clear_poll_times()
    with transaction.atomic():
        EndpointState.objects.select_for_update().get(pk=busy.pk)
        in_threads(lambda: sweep.run_sweep(ALIAS))
    assert due_endpoint_ids() == [free.pk]
    sweep.run_sweep(ALIAS)
    assert due_endpoint_ids() == [busy.pk, free.pk]
