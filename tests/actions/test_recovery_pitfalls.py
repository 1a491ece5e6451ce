"""Common recovery problems in webhook senders: floods, slow requests, missing data and deadlocks."""

import time
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.actions.builders import (
    OPERATOR,
    leased,
    make_delivery,
    make_endpoint,
    make_event,
    together,
)
from tests.support.actions.jobs import finished
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import delete_endpoint, disable
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.states import EXHAUSTED, PENDING
from webhooks_app.exceptions import Conflict, InvalidRequest, NotFound
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, Event, OutboxEntry
from webhooks_app.worker import inline
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

DAY = timedelta(days=1)


def many_events(number: int, **values: Any) -> list[Event]:
    """Bulk-create events with bodies."""
    timestamp = timezone.now() - timedelta(hours=1)
    common = {"type": "order.paid", "tenant_id": "acme", "environment": "live", "occurred_at": timestamp}
    common |= {"recorded_at": timestamp, "fanned_out_at": timestamp, "body": b"{}", **values}
    rows = [Event(public_id=f"evt_{index}", **common) for index in range(number)]
    return Event.objects.bulk_create(rows)


def failed_delivery(endpoint: Endpoint, events: list[Event]) -> None:
    values = {"state": EXHAUSTED, "attempts": 13, "last_error": "timeout", "finished_at": timezone.now()}
    timestamps = {"occurred_at": events[0].occurred_at, "created_at": events[0].recorded_at}
    Delivery.objects.bulk_create(
        Delivery(endpoint=endpoint, event=event, position=1, **values, **timestamps) for event in events
    )


def test_recovery_does_not_flood_a_recovered_receiver(endpoint, receiver):
    Endpoint.objects.filter(pk=endpoint.pk).update(
        rate_limit={"per_second": 20, "burst": 20}, policy="strict", created_at=timezone.now() - 20 * DAY
    )
    EndpointState.objects.update(window=100)
    events = many_events(300)
    failed_delivery(endpoint, events)
    finished(recover(OPERATOR, endpoint, since=timezone.now() - DAY))
    live = make_delivery(endpoint, make_event())
    started = time.monotonic()
    inline.deliver([endpoint.pk])
    allowed = 20 + 20 * (time.monotonic() - started) + 1
    assert 10 <= len(receiver.requests) <= allowed
    live.refresh_from_db()
    assert live.state == "delivered"
    assert set(Attempt.objects.values_list("status", flat=True)) == {"succeeded"}
    left = Delivery.objects.filter(state=PENDING)
    assert left.count() == 301 - len(receiver.requests)
    assert set(left.values_list("priority", "attempts")) == {(Delivery.Priority.BULK, 13)}
    assert EndpointState.objects.get().breaker == "closed"


@pytest.mark.slow
@pytest.mark.once
def test_replaying_a_thousand_events_twice_creates_no_duplicates(django_assert_max_num_queries):
    """A large replay must not block the web request while it is being sent."""
    row = make_endpoint()
    many_events(1_000)
    with django_assert_max_num_queries(100):
        assert replay(OPERATOR, row, since=timezone.now() - DAY).queued == 1_000
    assert not Attempt.objects.exists()
    assert replay(OPERATOR, row, since=timezone.now() - DAY).queued == 1_000
    assert Delivery.objects.count() == 1_000
    make_event()
    with pytest.raises(InvalidRequest, match="narrower window"):
        replay(OPERATOR, row, since=timezone.now() - DAY)


def past_retention(endpoint: Endpoint) -> Event:
    return make_event(age=31 * DAY)


def expired(endpoint: Endpoint) -> Event:
    return make_event(expires_at=timezone.now() - DAY)


def no_longer_wanted(endpoint: Endpoint) -> Event:
    return make_delivery(endpoint, make_event(type="invoice.sent"), state=EXHAUSTED).event


def a_test(endpoint: Endpoint) -> Event:
    return make_event(type="webhook.test")


@pytest.mark.parametrize("make", [past_retention, expired, no_longer_wanted, a_test])
def test_unavailable_events_are_skipped(make: Callable[[Endpoint], Event]):
    row = make_endpoint(events=["order.*"])
    event = make(row)
    assert replay(OPERATOR, row, event_ids=[event.public_id]).queued == 0
    finished(recover(OPERATOR, row, since=timezone.now() - 60 * DAY))
    finished(bulk_retry(OPERATOR))
    assert not Delivery.objects.filter(state=PENDING).exists()


def test_an_erased_event_ends_as_unavailable_and_nothing_is_sent(endpoint, receiver):
    event = make_event()
    OutboxEntry.objects.all().delete()
    assert replay(OPERATOR, endpoint, event_ids=[event.public_id]).queued == 1
    inline.deliver([endpoint.pk])
    row = Delivery.objects.get()
    assert (row.state != PENDING, row.last_error) == (True, "event_unavailable")
    assert not receiver.requests


def test_disabled_endpoint_rejects_every_recovery_action():
    row = make_endpoint()
    event = make_delivery(row, state=EXHAUSTED).event
    disable(OPERATOR, row)
    for way in (
        lambda: replay(OPERATOR, row, event_ids=[event.public_id]),
        lambda: recover(OPERATOR, row, since=timezone.now() - DAY),
    ):
        with pytest.raises(Conflict) as caught:
            way()
        assert caught.value.code == "webhook_disabled"


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrently_deleted_endpoint_has_no_pending_deliveries():
    for _ in range(5):
        row, events = make_endpoint(), [make_event() for _ in range(30)]
        for event in events[::2]:
            make_delivery(row, event, state=EXHAUSTED)
        Endpoint.objects.filter(pk=row.pk).update(created_at=timezone.now() - 20 * DAY)
        recover(OPERATOR, row, since=timezone.now() - DAY)
        ids = [event.public_id for event in events]
        results = together(
            lambda row=row, ids=ids: replay(OPERATOR, row, event_ids=ids),
            run_jobs,
            lambda row=row: delete_endpoint(OPERATOR, row),
        )
        assert isinstance(results[0], NotFound) or results[0].queued == 30
        assert (type(results[1]), results[2]) == (bool, None)
        assert not Delivery.objects.filter(endpoint=row, state=PENDING).exists()


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.django_db(transaction=True)
def test_concurrent_actions_do_not_deadlock():
    """Leasing, recording and pruning must not deadlock with each other."""
    rows = [make_endpoint() for _ in range(3)]
    for row in rows:
        Endpoint.objects.filter(pk=row.pk).update(created_at=timezone.now() - 50 * DAY)
        for age in (1, 1, 1, 40, 40):
            make_delivery(
                row, make_event(age=age * DAY), state=EXHAUSTED, finished_at=timezone.now() - age * DAY
            )
        make_delivery(row, **leased())
    since = timezone.now() - 10 * DAY
    for row in rows:
        recover(OPERATOR, row, since=since)
    bulk_retry(OPERATOR)
    results = together(
        run_jobs,
        run_jobs,
        prune,
        *[lambda row=row: replay(OPERATOR, row, since=since) for row in rows],
        *[lambda row=row: replay(OPERATOR, row, since=since, webhook_id="new") for row in rows],
    )
    assert not [each for each in results if isinstance(each, Exception)]
    assert not Delivery.objects.filter(state=EXHAUSTED).exists()
