"""A new endpoint receives exactly the events committed after its creation, even if fan-out lags."""

import threading

import pytest
from django.db import connection, transaction

from tests.support.actions.builders import make_endpoint
from tests.support.pipeline.driving import committed
from webhooks_app.events import emit
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.worker import inline


def emitted(number: int) -> str:
    """Commit an event for the tenant `acme` without fanning it out."""
    with transaction.atomic():
        return emit("order.paid", {"n": number}, tenant="acme").id


def received(endpoint: Endpoint) -> list[str]:
    """Run fan-out and return the IDs of the endpoint's events, oldest first."""
    inline.fan_out()
    events = Delivery.objects.filter(endpoint=endpoint).values("event_id")
    return list(Event.objects.filter(pk__in=events).order_by("id").values_list("public_id", flat=True))


@committed
def test_new_endpoint_skips_earlier_undispatched_events():
    old, before = make_endpoint(), emitted(1)
    new, after = make_endpoint(), emitted(2)
    assert received(new) == [after]
    assert received(old) == [before, after]


@committed
def test_earliest_includes_undispatched_events():
    before = emitted(1)
    assert received(make_endpoint(earliest=True)) == [before]


@committed
def test_endpoint_receives_events_from_its_creating_transaction():
    with transaction.atomic():
        endpoint = make_endpoint()
        event = emitted(1)
    assert received(endpoint) == [event]


@pytest.mark.pg
@committed
def test_a_transaction_that_began_earlier_and_commits_later_is_not_lost():
    """This includes events in a savepoint, to which PostgreSQL assigns a separate transaction ID."""
    emitting, registered, refs = threading.Event(), threading.Event(), list[str]()

    def commit_late() -> None:
        with transaction.atomic():
            refs.append(emitted(1))
            emitting.set()
            assert registered.wait(30)
        connection.close()

    thread = threading.Thread(target=commit_late)
    thread.start()
    assert emitting.wait(30)
    emitted(2)
    endpoint = make_endpoint()
    registered.set()
    thread.join(30)
    assert received(endpoint) == refs
