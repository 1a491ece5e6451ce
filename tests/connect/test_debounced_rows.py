"""At a debouncing endpoint, a model event supersedes only events about the same row."""

import json

import pytest

from tests.support.connect.model_events import connect
from tests.support.connect.models import Coupon, Line, Order, Tag
from tests.support.pipeline.delays import OPERATOR, account_of, later
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver, wait, wakes
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Event
from webhooks_app.worker.jobs import run_jobs

__all__ = ["clock", "receiver", "wait", "wakes"]

pytestmark = pytest.mark.usefixtures("tables", "wait")
shared_keys = pytest.mark.parametrize(
    "about",
    [{"owner": "order"}, {"subject": "order_id"}, {"owner": "order", "subject": "order_id"}],
    ids=["owner", "subject", "both"],
)


def get_name(row):
    """The data does not identify the row."""
    return {"name": row.name}


def read_events(receiver):
    bodies = [json.loads(request.body) for request in receiver.requests]
    return [(body["type"], body["data"].get("name")) for body in bodies]


def rename(row, name):
    row.name = name
    row.save()


@pytest.fixture
def endpoint(tables):
    return EndpointFactory(tenant_id=None, debounce={"quiet_seconds": 30})


@shared_keys
def test_each_row_gets_its_newest_events_in_order(endpoint, receiver, wait, about):
    connect(get_name, Line, **about)
    order = Order.objects.create()
    lines = [Line.objects.create(order=order, name=name) for name in "abcde"]
    for name in ("a1", "b1", "a2", "b2"):
        rename(lines["ab".index(name[0])], name)
    lines[2].delete()
    lines[3].delete()
    wait(seconds=31)
    assert read_events(receiver) == [
        *[("created", name) for name in "abcde"],
        *[("updated", "a2"), ("updated", "b2"), ("deleted", "c"), ("deleted", "d")],
    ]


@pytest.mark.slow
@shared_keys
def test_missed_event_is_recovered_after_those_of_other_rows(endpoint, receiver, wait, about):
    connect(get_name, Line, **about)
    order = Order.objects.create()
    disable(OPERATOR, endpoint)
    Line.objects.create(order=order, name="missed")
    wait(seconds=0)
    enable(OPERATOR, endpoint)
    Line.objects.create(order=order, name="other").delete()
    wait(seconds=31)
    recover(OPERATOR, endpoint, since=later(days=-1))
    run_jobs()
    wait(seconds=1)
    assert read_events(receiver) == [("created", "other"), ("deleted", "other"), ("created", "missed")]
    assert account_of(endpoint).missed == 0


@pytest.mark.parametrize("webhook_id", ["same", "new"])
def test_replay_compares_each_row_with_its_own_events(endpoint, receiver, wait, webhook_id):
    connect(get_name, Line, events={"updated": "updated"}, owner="order")
    order = Order.objects.create()
    first, second = (Line.objects.create(order=order) for _ in range(2))
    for line, name in [(first, "a1"), (first, "a2"), (second, "b1")]:
        rename(line, name)
        wait(seconds=31)
    event_ids = list(Event.objects.order_by("pk").values_list("public_id", flat=True))
    for event_id in event_ids:
        replay(OPERATOR, endpoint, event_ids=[event_id], webhook_id=webhook_id)
        wait(seconds=1)
    assert [name for _, name in read_events(receiver)] == ["a1", "a2", "b1", "a2", "b1"]


def test_models_that_share_a_type_and_a_primary_key(endpoint, receiver, wait):
    for model in (Tag, Coupon):
        connect(get_name, model, subject="pk")
        model.objects.create(pk=1, name=model.__name__)
    wait(seconds=31)
    assert read_events(receiver) == [("created", "Tag"), ("created", "Coupon")]


def test_explicit_events_supersede_only_each_other(endpoint, receiver, wait):
    connect(get_name, Line, owner="order")
    order = Order.objects.create()
    emit_for(None, type="created", data={"name": "older"}, owner=order)
    Line.objects.create(order=order, name="line")
    emit_for(None, type="created", data={"name": "newer"}, owner=order)
    wait(seconds=31)
    assert read_events(receiver) == [("created", "line"), ("created", "newer")]


def test_row_that_is_its_own_owner_is_debounced_and_gets_no_subject(endpoint, receiver, wait):
    connect(get_name, owner=lambda order: order)
    order = Order.objects.create(name="new")
    for name in "abc":
        rename(order, name)
    wait(seconds=31)
    assert read_events(receiver) == [("created", "new"), ("updated", "c")]
    assert set(Event.objects.values_list("subject", flat=True)) == {None}


def test_events_without_an_owner_or_a_subject_are_sent_immediately(endpoint, receiver, wait):
    connect(get_name, Tag, events={"updated": "updated"})
    tag = Tag.objects.create()
    for name in "ab":
        rename(tag, name)
    wait(seconds=0)
    assert sorted(read_events(receiver)) == [("updated", "a"), ("updated", "b")]
