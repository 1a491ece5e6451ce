"""Events about relation changes do not break models that were connected with only saves in mind."""

import threading
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection, transaction
from django.db.models.signals import post_save
from django.utils import timezone

from tests.support.connect.model_events import connect, events, names, tags, updates
from tests.support.connect.models import Gift, Order, Price, RushOrder, Tag
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.models import OutboxEntry

__all__ = ["tags"]


def test_relation_change_of_an_old_row_occurs_now(tags: list[Tag]):
    order, start = Order.objects.create(), timezone.now()
    connect(names("tags"), occurred_at=lambda _: start - timedelta(days=400))
    with transaction.atomic():
        order.tags.add(tags[0])
        order.tags.add(tags[1])
    assert updates() == ["ab"]
    assert OutboxEntry.objects.get().occurred_at >= start


def test_relation_change_is_not_a_duplicate_of_the_last_save(tags: list[Tag]):
    connect(names("tags"), event_id=lambda order: f"version-{order.total}")
    Order.objects.create().tags.add(tags[0])
    assert events() == [("created", ""), ("updated", "a")]


def test_relation_change_does_not_suppress_the_next_save(tags: list[Tag]):
    order = Order.objects.create(name="draft")
    connect(lambda order: order.name, event_id=lambda _: "request-1")
    with transaction.atomic():
        order.tags.add(tags[0])
        order.name = "paid"
        order.save()
    assert updates()[-1] == "paid"


@pytest.mark.parametrize("saves_first", [False, True])
def test_serializer_can_fail_halfway_through_set(tags: list[Tag], caplog: Any, saves_first: bool):
    order = Order.objects.create()
    order.tags.add(tags[0])
    connect(lambda order: order.tags.get().name)
    with transaction.atomic():
        if saves_first:
            order.save()
        order.tags.set([tags[1]])
    assert updates() == ["b"]
    assert "many-to-many" not in caplog.text


def test_serializer_can_depend_on_an_attribute_set_before_the_save(tags: list[Tag], caplog: Any):
    order = Order.objects.create()
    connect(lambda order: [order.editor, names("tags")(order)])
    with transaction.atomic():
        order.tags.set(tags)
        order.editor = "import"
        order.save()
    assert updates() == [["import", "ab"]]
    assert "many-to-many" not in caplog.text

    tags[0].delete()
    assert order.tags.count() == 1
    assert f"No event includes the many-to-many change of connect.Order {order.pk}" in caplog.text
    assert "no attribute 'editor'" in caplog.text


@pytest.mark.pg
def test_rows_without_an_updated_event_are_not_locked(tags: list[Tag]):
    order, barrier = Order.objects.create(), threading.Barrier(2, timeout=TIMEOUT_SECONDS / 2)
    connect(names("tags"), events={"created": "created"})

    @transaction.atomic
    def add(tag: Tag) -> None:
        order.tags.add(tag)
        barrier.wait()

    in_threads(lambda: add(tags[0]), lambda: add(tags[1]))
    assert (order.tags.count(), events()) == (2, [])


def test_generated_fields_are_current(tables: None):
    connect(lambda price: price.cents, Price)
    price = Price.objects.create(euros=1)
    price.euros = 2
    price.save()
    assert events() == [("created", 100), ("updated", 200)]


EXPLICIT_ONLY = {"include_proxies": False, "include_children": False, "include_many_to_many": False}


def test_options_limit_events_to_the_connected_class(tags: list[Tag]):
    connect(lambda order: order.name, **EXPLICIT_ONLY)
    order = Order.objects.create(name="plain")
    order.tags.add(*tags)
    tags[0].delete()
    rush = RushOrder.objects.create(name="rush")
    rush.save()
    rush.delete()
    gift = Gift.objects.create(name="gift")
    gift.save()
    assert events() == [("created", "plain")]
    # Django deletes the parent's row as an instance of the parent model.
    gift.delete()
    assert events() == [("created", "plain"), ("deleted", "gift")]


def test_options_keep_the_listed_relations(tags: list[Tag]):
    order = Order.objects.create()
    connect(names("tags"), related=["tags"], **EXPLICIT_ONLY)
    order.tags.add(tags[0])
    tags[1].orders.add(order)
    assert updates() == ["a", "ab"]


def test_excluded_save_gets_no_transaction(tags: list[Tag]):
    def observe(**_: Any) -> None:
        observed.append(connection.in_atomic_block)

    observed: list[bool] = []
    connect(lambda order: order.name, **EXPLICIT_ONLY)
    post_save.connect(observe, sender=RushOrder)
    try:
        RushOrder.objects.create()
    finally:
        post_save.disconnect(observe, sender=RushOrder)
    assert observed == [False]
