"""What a look at the tables finds, and what a tick mends: alarms that are missing, warnings that are due."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone

from webhooks_app.models import Delivery, Endpoint, EndpointState, Event, PipelineLock
from webhooks_app.worker import inline, polling, tick

from .conftest import Clock
from .driving import ALIAS, claim, committed, in_threads, next_look, ringing, send, waiting
from .factories import EndpointFactory, emit_for
from .receiver import Receiver, reply

pytestmark = pytest.mark.django_db


def without_alarms() -> None:
    """As after an older version wrote, or somebody by hand."""
    EndpointState.objects.update(next_at=None, due_at=None)


def test_an_idle_system_gives_nothing_to_do():
    EndpointFactory()
    found = polling.poll_database(ALIAS)
    assert (found.outboxes, found.next_at) == ([], None)


def test_events_are_found_in_the_outbox_and_among_the_senders_own(receiver: Receiver):
    emit_for("acme")
    assert polling.poll_database(ALIAS).outboxes == ["default"]
    inline.fan_out()
    assert polling.poll_database(ALIAS).outboxes == []
    Event.objects.update(outbox_id=None, fanned_out_at=None)
    assert polling.poll_database(ALIAS).outboxes == [None]


def test_the_first_alarm_is_found():
    early, late = EndpointFactory(), EndpointFactory()
    now = timezone.now()
    for endpoint, seconds in ((late, 20), (early, 3)):
        EndpointState.objects.filter(pk=endpoint.pk).update(next_at=now + timedelta(seconds=seconds))
    assert polling.poll_database(ALIAS).next_at == now + timedelta(seconds=3)
    since = now + timedelta(seconds=5)
    assert polling.poll_database(ALIAS, since).next_at == now + timedelta(seconds=20)


def test_an_alarm_that_is_missing_is_set(receiver: Receiver):
    """However it came to be lost, no delivery is."""
    endpoint, idle = EndpointFactory(), EndpointFactory()
    waiting(endpoint)
    without_alarms()
    assert not inline.run()
    tick.tick(ALIAS)
    assert ringing() == [endpoint.pk]
    assert next_look(idle) is None
    inline.run()
    assert Delivery.objects.get().state == "delivered"


def test_what_is_older_than_the_row_says_is_not_passed_over(receiver: Receiver):
    """An older version's deliveries have no alarm, and the first new one sets it to the present."""
    endpoint = EndpointFactory()
    (old,) = waiting(endpoint)
    Delivery.objects.update(due_at=timezone.now() - timedelta(minutes=1))
    EndpointState.objects.update(due_at=timezone.now(), next_at=timezone.now())
    emit_for(endpoint)
    inline.run()
    old.refresh_from_db()
    assert old.state == "pending"
    tick.tick(ALIAS)
    inline.run()
    assert not Delivery.objects.exclude(state="delivered").exists()


def test_an_alarm_that_waits_for_a_probe_no_longer_needed_is_set(receiver: Receiver):
    """Whoever resumes with an older version closes the breaker and knows no alarm."""
    waiting(EndpointFactory())
    EndpointState.objects.update(next_at=timezone.now() + timedelta(minutes=9))
    assert not inline.run()
    tick.tick(ALIAS)
    assert inline.run() == 1


def test_the_sweep_goes_round_all_endpoints(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(tick, "ENDPOINTS_PER_SWEEP", 3)
    endpoints = EndpointFactory.create_batch(7)
    for endpoint in endpoints:
        waiting(endpoint)
    found = []
    for _ in range(4):
        without_alarms()
        tick.tick(ALIAS)
        found += ringing()
    assert found == [*(endpoint.pk for endpoint in endpoints), *(each.pk for each in endpoints[:3])]


@pytest.mark.parametrize(
    "gate", [{"paused_at": timezone.now()}, {"hold_until": timezone.now() + timedelta(days=9)}]
)
def test_an_endpoint_that_may_not_be_sent_to_has_no_alarm_that_rings(gate: dict[str, Any]):
    endpoint = EndpointFactory()
    waiting(endpoint, 2)
    EndpointState.objects.update(**gate)
    # It is looked at once, to note since when deliveries are held.
    assert not claim(endpoint).deliveries
    tick.tick(ALIAS)
    assert ringing() == []


def test_a_hold_that_is_over_rings(clock: Clock):
    endpoint = EndpointFactory(state__hold_until=timezone.now() + timedelta(minutes=1))
    waiting(endpoint)
    assert not claim(endpoint).deliveries
    assert next_look(endpoint) == pytest.approx(60, abs=5)
    clock.advance(seconds=61)
    assert claim(endpoint).deliveries


def test_what_is_due_at_disabled_and_deleted_endpoints_is_ended():
    """B013"""
    disabled, deleted = EndpointFactory(), EndpointFactory()
    for endpoint in (disabled, deleted):
        waiting(endpoint)
    EndpointState.objects.filter(pk=disabled.pk).update(enabled=False, paused_at=timezone.now())
    Endpoint.objects.filter(pk=deleted.pk).update(deleted_at=timezone.now())
    inline.run()
    assert Delivery.objects.filter(state="dead_lettered").count() == 2
    assert ringing() == []


@pytest.mark.parametrize("wait", [2, 3600])
def test_the_alarm_is_set_to_the_next_retry(wait: int, receiver: Receiver):
    """B001, B003: no message waits for it."""
    endpoint = EndpointFactory(policy_overrides={"waits": [wait] * 2, "jitter": 0}, state__window=100)
    waiting(endpoint, 2)
    receiver.always(endpoint, reply(500))
    held = claim(endpoint)
    send(held)()
    assert next_look(endpoint, held) == pytest.approx(wait, abs=0.5)


def test_a_breaker_that_is_open_keeps_the_alarm_until_its_next_probe(receiver: Receiver):
    breaker = {"failures": 1, "open_seconds": 30}
    endpoint = EndpointFactory(policy_overrides={"waits": [1, 1], "jitter": 0, "breaker": breaker})
    waiting(endpoint)
    receiver.always(endpoint, reply(500))
    held = claim(endpoint)
    send(held)()
    assert next_look(endpoint, held) == pytest.approx(30, abs=0.5)


def test_it_says_when_it_was_here():
    tick.tick(ALIAS)
    seen = PipelineLock.objects.get(name="tick").value
    assert abs(seen - timezone.now().timestamp()) < 60


@committed
@pytest.mark.pg
def test_an_endpoint_that_somebody_works_on_is_left_for_the_next_tick():
    busy, free = EndpointFactory(), EndpointFactory()
    for endpoint in (busy, free):
        waiting(endpoint)
    without_alarms()
    with transaction.atomic():
        EndpointState.objects.select_for_update().get(pk=busy.pk)
        in_threads(lambda: tick.tick(ALIAS))
    assert ringing() == [free.pk]
    tick.tick(ALIAS)
    assert ringing() == [busy.pk, free.pk]
