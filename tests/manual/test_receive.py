"""The receiver that applies the later event, with real deliveries in every order of arrival."""

from datetime import timedelta
from itertools import permutations

import pytest
from django.db import transaction
from django.utils import timezone
from standardwebhooks import Webhook

from tests.support.pipeline.factories import SECRET, EndpointFactory
from tests.support.pipeline.receiver import headers_of
from webhooks_app import connect_model, emit, endpoints
from webhooks_app.worker import inline

EVENTS = {"created": "comment.created", "updated": "comment.updated", "deleted": "comment.deleted"}


@pytest.fixture
def comments(run_example, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return run_example("howto/copy.md", "def store_event(")


@pytest.fixture
def endpoint(transactional_db):
    return EndpointFactory(tenant_id="acme", ordering="fifo")


def serialize(line):
    return {"id": line.pk, "sku": line.sku}


def receive(receiver):
    """Send the pending events, and return all verified events about comments."""
    inline.run()
    events = [Webhook(SECRET).verify(request.body, headers_of(request)) for request in receiver.requests]
    return [event for event in events if event["type"].startswith("comment.")]


def assert_result(comments, events, expected):
    """Store the events in each order, followed by a duplicate. Each order uses a comment ID of its own."""
    comments.execute("DELETE FROM comment_event")
    for comment_id, arrivals in enumerate(permutations(events)):
        for event in (*arrivals, arrivals[0]):
            comments.store_event({**event, "data": {**event["data"], "id": comment_id}})
        assert comments.get_comment(comment_id) == (expected and {**expected, "id": comment_id})


@transaction.atomic
def emit_comment(text, ticket, **options):
    owner = ticket and ("ticket", ticket)
    emit("comment.updated", {"id": 1, "text": text}, tenant="acme", owner=owner, **options)


@pytest.mark.parametrize("path", [["quiet"], ["quiet", "busy"], ["busy", "quiet"]], ids="-".join)
def test_connected_row_moves_and_is_deleted(comments, shop, customer, endpoint, receiver, path):
    """The shop's lines and orders stand for comments and tickets."""
    connect_model(shop.Line, events=EVENTS, serializer=serialize, tenant=lambda line: "acme", owner="order")
    orders = {name: shop.Order.objects.create(customer=customer) for name in ("busy", "quiet")}
    with transaction.atomic():
        for _ in range(5):
            emit("ticket.updated", {}, tenant="acme", owner=orders["busy"])
    line = shop.Line.objects.create(order=orders["busy"], sku="first")
    for step, name in enumerate(path):
        line.order = orders[name]
        line.sku = f"text {step}"
        line.save()
    events = receive(receiver)
    assert (events[0]["sequence"], min(event["sequence"] for event in events)) == (6, 1)
    assert_result(comments, events, {"sku": line.sku})
    assert len({event["sequence_id"] for event in events}) == 2

    line.delete()
    assert_result(comments, receive(receiver), None)


def test_number_decides_within_a_sequence_although_a_clock_is_behind(comments, endpoint, receiver):
    now = timezone.now()
    for text, ticket, age in (("first", 1, 9), ("moved", 2, 1), ("last", 2, 2)):
        emit_comment(text, ticket, occurred_at=now - timedelta(seconds=age))
    assert_result(comments, receive(receiver), {"text": "last"})


def test_move_within_a_millisecond_and_a_replay_of_the_older_event(comments, endpoint, receiver):
    now = timezone.now()
    for text, ticket in (("first", 1), ("second", 1), ("last", 2)):
        emit_comment(text, ticket, occurred_at=now)
    endpoints.replay(endpoint, [receive(receiver)[1]["id"]], webhook_id="new")
    events = receive(receiver)
    assert "replay" in events[3]
    assert_result(comments, events, {"text": "last"})


def test_event_without_a_sequence_is_compared_by_time(comments, endpoint, receiver):
    for text, ticket in (("first", None), ("second", 1), ("last", None)):
        emit_comment(text, ticket)
    assert_result(comments, receive(receiver), {"text": "last"})
