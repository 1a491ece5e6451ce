"""A new webhook gets the events that are committed after it, however far the fan-out lags behind."""

import threading

import pytest
from django.db import connection, transaction

from tests.actions.builders import make_endpoint
from tests.pipeline.driving import committed
from webhooks_app.events import emit
from webhooks_app.models import Delivery, Endpoint, Event
from webhooks_app.worker import inline


def emitted(number: int) -> str:
    """Commit an event of the tenant acme; nobody fans it out yet."""
    with transaction.atomic():
        return emit("order.paid", {"n": number}, tenant="acme").id


def received(endpoint: Endpoint) -> list[str]:
    """Fan out what waits; return the ids of the endpoint's events, oldest first."""
    inline.fan_out()
    events = Delivery.objects.filter(endpoint=endpoint).values("event_id")
    return list(Event.objects.filter(pk__in=events).order_by("id").values_list("public_id", flat=True))


@committed
def test_what_waits_for_fan_out_is_not_for_a_webhook_that_comes_later():
    old, before = make_endpoint(), emitted(1)
    new, after = make_endpoint(), emitted(2)
    assert received(new) == [after]
    assert received(old) == [before, after]


@committed
def test_whoever_begins_with_the_earliest_gets_what_waits_too():
    before = emitted(1)
    assert received(make_endpoint(earliest=True)) == [before]


@committed
def test_what_is_emitted_in_the_transaction_that_makes_the_webhook_is_its_own():
    with transaction.atomic():
        endpoint = make_endpoint()
        event = emitted(1)
    assert received(endpoint) == [event]


@pytest.mark.pg
@committed
def test_a_transaction_that_began_earlier_and_commits_later_is_not_lost():
    """Also where the event is in a savepoint, which PostgreSQL numbers as a transaction of its own."""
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
