"""Several leases are recorded in one transaction, and only routine leases wait for that."""

from typing import Any

import pytest
from django.db import OperationalError

from webhooks_app.db.transactions import db_now
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline import in_flight
from webhooks_app.pipeline.admission import Capacity
from webhooks_app.pipeline.in_flight import InFlight, prepare_sending, record_leases
from webhooks_app.pipeline.lease.claim import claim_deliveries
from webhooks_app.pipeline.send import ConfigCache
from webhooks_app.worker import loop, polling

from .driving import (
    ALIAS,
    attempts_of,
    check_invariants,
    committed,
    send_group,
    send_without_recording,
    waiting,
)
from .factories import EndpointFactory, emit_for
from .receiver import reply

pytestmark = [committed, pytest.mark.usefixtures("receiver")]


def create_endpoint(**fields: Any) -> Endpoint:
    """Create an endpoint whose concurrency limit has reached its maximum."""
    endpoint = EndpointFactory(**fields)
    EndpointState.objects.filter(pk=endpoint.pk).update(window=endpoint.max_in_flight)
    return endpoint


def send_events(endpoint: Endpoint, count: int = 1) -> InFlight:
    waiting(endpoint, count)
    return send_without_recording(endpoint)[0]


def test_each_lease_gets_its_own_attempts_and_releases_its_claim():
    first, second = create_endpoint(), create_endpoint()
    leases = [send_events(first, 2), send_events(second), send_events(first, 3)]
    reports = record_leases(ALIAS, leases)
    assert [len(each.attempts) for each in reports] == [2, 1, 3]
    states = EndpointState.objects.order_by("pk").values_list("delivered", "claims", "next_at")
    assert list(states) == [(5, {}, None), (1, {}, None)]
    assert all(each.is_fully_recorded for each in leases)
    check_invariants()


def test_expired_lease_records_nothing_alongside_the_lease_that_replaced_it(clock):
    endpoint = create_endpoint()
    expired = send_events(endpoint)
    clock.advance(hours=1)
    current, _ = send_without_recording(endpoint)
    reports = record_leases(ALIAS, [expired, current])
    assert [len(each.attempts) for each in reports] == [0, 1]
    (attempt,) = attempts_of(Delivery.objects.get())
    assert attempt.pk.int == current.lease.attempt_id(current.lease.deliveries[0])
    assert EndpointState.objects.get().delivered == 1


def test_database_error_keeps_the_results_of_every_lease(monkeypatch):
    def fail(*args):
        raise OperationalError("the database is unavailable")

    endpoint = create_endpoint()
    leases = [send_events(endpoint), send_events(endpoint)]
    with monkeypatch.context() as patch:
        patch.setattr(in_flight, "record_results", fail)
        with pytest.raises(OperationalError):
            record_leases(ALIAS, leases)
    assert [len(each.attempts) for each in record_leases(ALIAS, leases)] == [1, 1]
    check_invariants()


@pytest.mark.parametrize(
    ("fields", "count", "response", "can_delay"),
    [
        pytest.param({}, 1, reply(200), True, id="success"),
        pytest.param({}, 1, reply(500), False, id="failure"),
        pytest.param({}, 1, reply(200, **{"webhook-delivery": "disable"}), False, id="disabling"),
        pytest.param({}, 21, reply(200), False, id="large"),
        pytest.param({"ordering": "fifo"}, 1, reply(200), False, id="ordered"),
        pytest.param({"max_in_flight": 3}, 2, reply(200), False, id="few free slots"),
        pytest.param({"receipts": True}, 1, reply(200), False, id="receipts"),
    ],
)
def test_recording_is_delayed_only_if_nothing_depends_on_it(receiver, fields, count, response, can_delay):
    endpoint = create_endpoint(**fields)
    receiver.always(endpoint, response)
    assert send_events(endpoint, count).can_delay_recording is can_delay


def test_success_at_a_failing_endpoint_is_not_delayed():
    endpoint = create_endpoint()
    EndpointState.objects.update(consecutive_failures=1)
    assert not send_events(endpoint).can_delay_recording


def test_throttled_recovery_is_not_delayed():
    endpoint = create_endpoint()
    waiting(endpoint, 5)
    Delivery.objects.update(priority=Delivery.Priority.BULK)
    lease = claim_deliveries(ALIAS, Capacity(100, 100, bulk_slots=2), db_now(ALIAS), [endpoint.pk])
    configs = ConfigCache()
    sending = prepare_sending(ALIAS, lease, configs)
    for group in lease.groups:
        send_group(sending, group, configs)
    assert (len(lease.deliveries), lease.has_more, sending.is_sending) == (2, False, False)
    assert not sending.can_delay_recording


def test_worker_retries_the_delayed_leases_together(worker, receiver, until, monkeypatch):
    """Separate retries would each wait for a locked state row, and block the worker in between."""
    real_record, lease_counts = in_flight.record_results, []

    def fail_once(alias, results):
        lease_counts.append(len(results))
        if len(lease_counts) == 1:
            raise OperationalError("the database is unavailable")
        return real_record(alias, results)

    monkeypatch.setattr(in_flight, "record_results", fail_once)
    monkeypatch.setattr(in_flight, "MAX_RECORD_DELAY_SECONDS", 600)
    monkeypatch.setattr(polling.Poller, "is_active", lambda *_: True)
    endpoint = create_endpoint()
    worker()
    for count in (1, 2, 3):
        emit_for(endpoint)
        until(lambda count=count: len(receiver.requests) == count)
    until(lambda: not any(each.is_sending for each in worker()._in_flight))
    assert worker().drain(30)
    assert lease_counts == [3, 3]
    check_invariants()


@pytest.mark.parametrize("trigger", ["failure", "shutdown"])
def test_worker_keeps_sending_and_then_records_the_delayed_leases(
    worker, receiver, until, monkeypatch, trigger
):
    monkeypatch.setattr(in_flight, "MAX_RECORD_DELAY_SECONDS", 600)
    monkeypatch.setattr(loop, "LEASE_WAIT_SECONDS", 600)
    monkeypatch.setattr(polling.Poller, "is_active", lambda *_: True)
    endpoint = create_endpoint()
    worker()
    for count in (1, 2, 3):
        emit_for(endpoint)
        until(lambda count=count: len(receiver.requests) == count)
    assert not Attempt.objects.exists()
    if trigger == "failure":
        receiver.always(endpoint, reply(500))
        emit_for(endpoint)
        until(Attempt.objects.filter(http_status=500).exists)
        assert EndpointState.objects.get().consecutive_failures == 1
    else:
        assert worker().drain(30)
    assert Delivery.objects.filter(state="delivered").count() == 3
    check_invariants()
