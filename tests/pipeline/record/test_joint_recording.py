"""Several leases are recorded in one transaction."""

import threading
from typing import Any

import pytest
from django.db import OperationalError, transaction

from tests.support.pipeline.driving import (
    ALIAS,
    attempts_of,
    check_invariants,
    committed,
    in_threads,
    send_without_recording,
    waiting,
)
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import OK, reply
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState
from webhooks_app.pipeline.sending import in_flight
from webhooks_app.pipeline.sending.in_flight import InFlight, record_leases
from webhooks_app.worker.recorder import Recorder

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


@pytest.mark.parametrize(
    ("fields", "count", "waits"),
    [
        ({}, 1, True),
        ({"max_in_flight": 10}, 4, True),
        ({"max_in_flight": 10}, 5, False),
        ({"max_in_flight": 1}, 1, False),
        ({"ordering": "fifo"}, 1, False),
    ],
)
def test_results_wait_for_others_unless_deliveries_may_wait_for_them(fields, count, waits):
    finished = send_events(create_endpoint(**fields), count)
    now = finished.first_result_at
    assert (finished.get_record_time(last_recorded_at=now) > now) == waits
    assert finished.get_record_time(last_recorded_at=now - 1) < now


@pytest.mark.parametrize("quiet_seconds", [0, 0.05, 0.5, 5])
def test_a_success_waits_at_most_100_ms(quiet_seconds):
    """Programs replay, erase or change a URL soon after a delivery, which a leased delivery prevents."""
    finished = send_events(create_endpoint())
    record_at = finished.get_record_time(last_recorded_at=finished.first_result_at - quiet_seconds)
    assert round(record_at - finished.first_result_at, 3) <= 0.1


def test_unrecorded_results_count_toward_the_concurrency_limit():
    endpoint = create_endpoint(max_in_flight=4)
    leases = [send_events(endpoint), send_events(endpoint)]
    now = leases[0].first_result_at
    assert [lease.get_record_time(last_recorded_at=now) > now for lease in leases] == [True, False]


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


def test_a_result_is_recorded_while_another_request_of_its_lease_hangs(worker, receiver, until):
    hanging, healthy = create_endpoint(tenant_id="acme"), create_endpoint(tenant_id="acme")
    may_respond = threading.Event()
    receiver.always(hanging, lambda _: may_respond.wait(TIMEOUT_SECONDS) and OK)
    worker()
    emit_for("acme")
    until(Attempt.objects.exists)
    assert Attempt.objects.get().endpoint == healthy
    may_respond.set()
    until(lambda: Attempt.objects.count() == 2)


def test_a_later_failure_counts_although_an_earlier_success_shares_its_transaction(receiver):
    endpoint = create_endpoint()
    success = send_events(endpoint)
    receiver.always(endpoint, reply(500))
    failure = send_events(endpoint)
    recorder = Recorder(ALIAS)
    recorder.add(failure)
    recorder.add(success)
    assert [len(report.attempts) for report in recorder.record_due_results()] == [1, 1]
    assert recorder.is_empty
    assert EndpointState.objects.get().consecutive_failures == 1


def test_a_result_that_cannot_be_recorded_does_not_hold_up_other_leases(monkeypatch):
    invalid, valid = send_events(create_endpoint()), send_events(create_endpoint())
    record_results = in_flight.record_results

    def reject_invalid(alias, results):
        if invalid.lease in results:
            raise ValueError
        return record_results(alias, results)

    monkeypatch.setattr(in_flight, "record_results", reject_invalid)
    recorder = Recorder(ALIAS)
    recorder.add(invalid)
    recorder.add(valid)
    recorder.record_due_results()
    assert valid.is_fully_recorded
    assert invalid.has_results


@pytest.mark.pg
def test_a_locked_delivery_does_not_hold_up_other_leases(monkeypatch):
    monkeypatch.setattr("webhooks_app.db.transactions._RETRY_DELAYS_SECONDS", ())
    locked, free = send_events(create_endpoint()), send_events(create_endpoint())
    recorder = Recorder(ALIAS)
    recorder.add(locked)
    recorder.add(free)
    with transaction.atomic():
        Delivery.objects.select_for_update().get(pk=locked.lease.deliveries[0].id)
        in_threads(recorder.record_due_results)
    assert free.is_fully_recorded
    assert locked.has_results
