"""A row that moves is deleted for its previous tenant, with the old data, and created for its new one."""

import json
from contextlib import nullcontext

import pytest
from django.db import transaction
from django.db.models import Value
from django.db.models.signals import post_save, pre_save
from rest_framework import serializers

from tests.support.connect.model_events import connect, count_queries
from tests.support.connect.models import Coupon, Gift, Invoice, Line, Order
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app import emit
from webhooks_app.models import OutboxEntry

options = pytest.mark.parametrize("options", [{}, {"only_if_changed": True}, {"condition": bool}])
MOVED = [("deleted", "a", 0), ("created", "b", 5)]


def save(row, fields=None, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save(update_fields=fields)


def get_total(order):
    return order.total


def sent():
    entries = OutboxEntry.objects.exclude(type="explicit").order_by("pk")
    return [(entry.type, entry.tenant_id, json.loads(bytes(entry.body))["data"]) for entry in entries]


@options
@pytest.mark.parametrize("model", [Order, Gift])
@pytest.mark.parametrize("tenant", ["name", lambda order: order.name], ids=["path", "function"])
@pytest.mark.parametrize("name", ["b", Value("b")], ids=["value", "expression"])
def test_column_changes(tables, model, tenant, name, options):
    order = model.objects.create(name="a")
    connect(get_total, tenant=tenant, **options)
    save(order, name=name, total=5)
    assert sent() == MOVED


@options
@pytest.mark.parametrize("tenant", ["coupon.name", lambda order: order.coupon.name], ids=["path", "function"])
def test_foreign_key_changes(tables, tenant, options):
    first, same, other = (Coupon.objects.create(name=name) for name in "aab")
    order = Order.objects.create(coupon=first)
    connect(get_total, tenant=tenant, **options)
    save(order, coupon=other, total=5)
    save(order, coupon=first, total=6)
    save(order, coupon=same, total=7)
    assert sent() == [*MOVED, ("deleted", "b", 5), ("created", "a", 6), ("updated", "a", 7)]


@options
@pytest.mark.parametrize(
    "arguments",
    [
        {"tenant": "order.coupon.name"},
        {"tenant": "order.coupon.name", "related": ["order__coupon__name"]},
        {"tenant": lambda line: line.order.coupon.name, "related": ["order__coupon__name"]},
    ],
    ids=["path", "listed path", "function"],
)
def test_row_follows_the_objects_that_lead_to_its_tenant(tables, arguments, options):
    order = Order.objects.create(coupon=Coupon.objects.create(name="a"))
    order.lines.create()
    connect(lambda line: line.order.total, Line, **arguments, **options)
    order.save()
    save(order.coupon, uses=1)
    save(order, coupon=Coupon.objects.create(name="b"), total=5)
    save(order.coupon, name="c")
    assert sent() == [*MOVED, ("deleted", "b", 5), ("created", "c", 5)]


@options
@pytest.mark.parametrize("fields", [None, ["total"]])
def test_previous_tenant_gets_no_edit_of_the_transaction(tables, fields, options):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", **options)
    with transaction.atomic():
        save(order, fields, total=5)
        save(order, name="b")
    assert sent() == MOVED


@options
def test_copy_is_sent_only_to_the_tenant_that_gets_it(tables, options):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", **options)
    with transaction.atomic():
        save(order, pk=None)
        save(order, total=5)
        save(order, name="b")
    assert sent() == [("created", "b", 5)]


@options
def test_row_that_returns_in_the_same_transaction_is_updated(tables, options):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", **options)
    with transaction.atomic():
        save(order, name="b")
        save(order, name="a", total=5)
    assert sent() == [("updated", "a", 5)]


@options
def test_row_that_is_moved_and_deleted(tables, options):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", **options)
    with transaction.atomic():
        save(order, name="b", total=5)
        order.delete()
    assert sent() == [("deleted", "a", 0)]


@options
def test_move_after_an_early_event(tables, options):
    connect(get_total, tenant="name", **options)
    with transaction.atomic():
        order = Order.objects.create(name="a")
        emit("explicit", {})
        save(order, name="b", total=5)
    assert sent() == [("created", "a", 0), *MOVED]


def test_stale_instance_moves_the_row_back(tables):
    stale = Order.objects.create(name="b")
    Order.objects.update(name="a")
    connect(get_total, tenant="name")
    save(stale, total=5)
    assert sent() == MOVED


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_pre_save_receiver_moves_the_row(tables, listen, block):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name")
    listen(pre_save, Order, lambda instance, **_: setattr(instance, "name", "b"), last=True)
    with block():
        save(order, total=5)
    assert sent() == MOVED


def test_post_save_receiver_moves_the_row(tables, listen):
    connect(get_total, tenant="name")
    listen(post_save, Order, lambda **_: Order.objects.update(name="b", total=5))
    Order.objects.create(name="a")
    assert sent() == [("created", "a", 0), *MOVED]


def test_row_that_gets_its_first_tenant_is_not_deleted(tables, listen):
    connect(get_total, tenant="invoice.name")
    listen(post_save, Order, lambda instance, **_: Invoice.objects.create(order=instance, name="a"))
    Order.objects.create()
    assert sent() == [("created", None, 0), ("created", "a", 0)]


@pytest.mark.parametrize(
    ("actions", "expected"),
    [
        (["created", "deleted"], MOVED),
        (["updated", "deleted"], [("deleted", "a", 0), ("updated", "b", 5)]),
        (["created", "updated"], [("created", "b", 5)]),
        (["created"], []),
    ],
)
def test_only_connected_events_are_sent(tables, actions, expected):
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", events={action: action for action in actions})
    save(order, name="b", total=5)
    assert sent() == expected


@pytest.mark.parametrize("subscriber", ["a", "b"])
def test_tenant_without_subscribers_does_not_hide_the_move(tables, subscriber):
    EndpointFactory(tenant_id=subscriber, events=["*"])
    order = Order.objects.create(name="a")
    connect(get_total, tenant="name", skip_unsubscribed=True)
    save(order, name="b", total=5)
    assert sent() == [event for event in MOVED if event[1] == subscriber]


@pytest.mark.parametrize(
    ("tenant", "further"), [("coupon_id", 0), (lambda order: order.coupon.pk, 1)], ids=["path", "function"]
)
def test_save_that_can_move_the_row_takes_at_most_one_query(tables, tenant, further):
    order = Order.objects.create(coupon=Coupon.objects.create())
    connect(get_total, tenant=tenant)
    creation = count_queries(lambda: Order.objects.create(coupon=order.coupon))
    assert count_queries(lambda: save(order, total=1)) == creation + further
    assert count_queries(transaction.atomic(lambda: [order.save() for _ in range(5)])) == creation + 5
    assert count_queries(lambda: save(order, ["total"])) == creation + callable(tenant)


def test_object_on_the_path_takes_a_query_only_if_it_can_move_rows(tables):
    order = Order.objects.create(name="a")
    order.lines.create()
    connect(str, Line, tenant="order.name")
    assert count_queries(order.save) == 2
    assert count_queries(lambda: save(order, ["total"])) == 1
    assert count_queries(transaction.atomic(Order.objects.create)) == 1
    assert sent() == []


@pytest.mark.parametrize("require_tenant", [False, True])
def test_row_that_loses_the_object_with_its_tenant(tables, settings, caplog, require_tenant):
    invoice = Invoice.objects.create(order=Order.objects.create(), name="a")
    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": require_tenant}
    connect(get_total, tenant="invoice.name")
    invoice.delete()
    assert sent() == [("deleted", "a", 0), *([] if require_tenant else [("created", None, 0)])]
    assert caplog.messages == []


class NameSerializer(serializers.Serializer):
    name = serializers.CharField()


@options
@pytest.mark.parametrize("require_tenant", [False, True])
@pytest.mark.parametrize(
    "serializer", [NameSerializer, lambda row: {"name": row.name}], ids=["DRF", "function"]
)
@pytest.mark.parametrize("path", ["coupon_id", "coupon.name", "order.coupon.pk", "order.coupon.name"])
def test_deletion_clears_a_key_on_the_path(tables, configure, path, serializer, require_tenant, options):
    coupon = Coupon.objects.create(pk=7, name="7")
    Order.objects.create(coupon=coupon, name="x").lines.create(name="x")
    configure(REQUIRE_TENANT=require_tenant)
    connect(serializer, Line if path.startswith("order") else Order, tenant=path, **options)
    coupon.delete()
    data = {"name": "x"}
    assert sent() == [("deleted", "7", data), *([] if require_tenant else [("created", None, data)])]
