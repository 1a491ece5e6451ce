"""Events show what was committed: one for each row and transaction, in the context of its save."""

import pytest
from django.contrib.auth.models import Group
from django.core.cache import caches
from django.db import transaction
from django.db.models.signals import m2m_changed, post_delete, post_save
from pydantic import BaseModel
from rest_framework import serializers

from tests.support.connect.model_events import connect, events, names, tags, updates
from tests.support.connect.models import Coupon, Gift, Invoice, Line, Order, Tag
from webhooks_app import emit

__all__ = ["tags"]


def save(row, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save()


def list_types():
    return [event_type for event_type, _ in events()]


def test_order_that_is_saved_with_each_line_has_one_event(tables):
    connect(lambda order: [order.total, order.lines.count()], related=["lines"])
    with transaction.atomic():
        order = Order.objects.create()
        for _ in range(20):
            order.lines.create()
            save(order, total=order.total + 1)
    assert events() == [("created", [20, 20])]


def test_middle_of_set_is_not_sent(tags, listen):
    order = Order.objects.create()
    order.tags.add(tags[1])
    connect(names("tags"))
    listen(m2m_changed, Order.tags.through, lambda action, **_: action == "post_add" and order.save())
    with transaction.atomic():
        order.save()
        order.tags.set([tags[0]])
    order.tags.set([tags[1]])
    assert updates() == ["a", "b"]


@pytest.mark.parametrize("model", [Order, Gift])
@pytest.mark.parametrize("options", [{}, {"condition": bool}])
def test_row_that_is_never_committed_emits_nothing(tables, model, options):
    connect(str, related=["lines"], **options)
    connect(str, Gift)
    with transaction.atomic():
        order = model.objects.create()
        order.lines.create()
        order.delete()
    assert events() == []


def test_row_that_is_edited_and_deleted_emits_only_its_deletion(tables):
    order = Order.objects.create()
    connect(lambda order: order.name)
    with transaction.atomic():
        save(order, name="closed")
        order.delete()
    assert events() == [("deleted", "closed")]


@pytest.mark.parametrize(("first", "expected"), [("public", [("deleted", "public")]), ("private", [])])
def test_deletion_follows_the_committed_condition(tables, first, expected):
    order = Order.objects.create(name=first)
    connect(lambda order: order.name, condition=lambda order: order.name == "public")
    with transaction.atomic():
        save(order, name="private" if first == "public" else "public")
        order.delete()
    assert events() == expected


def test_deletion_keeps_its_place_among_the_saves(tables):
    old = Order.objects.create(pk=7, name="old")
    connect(lambda order: order.name)
    with transaction.atomic():
        old.save()
        Order.objects.create(name="first")
        old.delete()
        Order.objects.create(pk=7, name="again")
    assert events() == [("created", "first"), ("deleted", "old"), ("created", "again")]


def test_serializer_does_not_connect_to_its_cache_for_each_save(tables):
    backends = []
    del caches["default"]
    connect(lambda _: backends.append(caches["default"]))
    Order.objects.create()
    Order.objects.create()
    assert backends[0] is backends[1]


WRITES = {
    "save": (post_save, Order, lambda order: order.save()),
    "save a line": (post_save, Line, lambda order: order.lines.create()),
    "save the coupon": (post_save, Coupon, lambda order: save(order.coupon, name="new")),
    "delete a line": (post_delete, Line, lambda order: order.lines.get().delete()),
    "add a tag": (m2m_changed, Order.tags.through, lambda order: order.tags.create()),
    "delete": (post_delete, Order, lambda order: order.delete()),
}


@pytest.mark.parametrize("last", [False, True])
@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.parametrize("write", WRITES)
def test_event_of_a_receiver_follows_the_write(tables, listen, write, is_atomic, last):
    def announce(action="post_", **_):
        if action.startswith("post_"):
            emit("announced", {})
            Order.objects.update(total=5)

    signal, sender, run = WRITES[write]
    order = Order.objects.create(coupon=Coupon.objects.create())
    order.lines.create()
    connect(lambda order: order.total, related=["lines", "coupon__name"])
    listen(signal, sender, announce, last=last)
    (transaction.atomic(run) if is_atomic else run)(order)
    if write == "delete":
        assert list_types() == ["deleted", "announced"]
    elif signal is post_save and not is_atomic:
        assert events() == [("updated", 0), ("announced", {}), ("updated", 5)]
    else:
        assert events() == [("updated", 5), ("announced", {})]


@pytest.mark.parametrize("is_atomic", [False, True])
def test_receiver_can_emit_before_another_one_completes_the_row(tables, listen, is_atomic):
    connect(lambda order: order.invoice.name)
    listen(post_save, Order, lambda **_: emit("announced", {}))
    listen(
        post_save, Order, lambda instance, **_: Invoice.objects.create(order=instance, name="a"), last=True
    )
    (transaction.atomic(Order.objects.create) if is_atomic else Order.objects.create)()
    assert events() == [("announced", {}), ("created", "a")]


def test_symmetrical_link_updates_both_rows(tables):
    first = Order.objects.create(name="a")
    second = Order.objects.create(name="b")
    connect(names("similar"))
    first.similar.add(second)
    first.similar.remove(second)
    assert updates() == ["b", "a", "", ""]


def build_serializer(**fields):
    return type("Serializer", (serializers.Serializer,), fields)


class OrderSchema(BaseModel):
    coupon_id: int | None


@pytest.mark.parametrize(
    ("serializer", "options", "is_sent"),
    [
        (build_serializer(coupon=serializers.PrimaryKeyRelatedField(read_only=True)), {}, True),
        (build_serializer(code=serializers.CharField(source="coupon.name", default=None)), {}, True),
        (build_serializer(all=build_serializer(coupon_id=serializers.IntegerField())(source="*")), {}, True),
        (OrderSchema, {}, True),
        (lambda order: order.coupon_id, {"related": ["coupon__id"]}, True),
        (build_serializer(total=serializers.IntegerField()), {}, False),
        (lambda order: order.total, {}, False),
    ],
)
def test_key_that_a_deletion_clears_is_reported_if_it_is_sent(tables, serializer, options, is_sent):
    order = Order.objects.create(coupon=Coupon.objects.create(name="spring"))
    connect(serializer, **options)
    order.coupon.save()
    order.coupon.delete()
    assert list_types() == ["updated"] * is_sent
    assert "spring" not in str(events())


class LineSchema(BaseModel):
    order: OrderSchema


def nest_order(**fields):
    return build_serializer(order=build_serializer(**fields)())


@pytest.mark.parametrize(
    ("serializer", "expected"),
    [
        (
            nest_order(coupon=serializers.PrimaryKeyRelatedField(read_only=True)),
            [{"order": {"coupon": None}}],
        ),
        (build_serializer(key=serializers.IntegerField(source="order.coupon_id")), [{"key": None}]),
        (LineSchema, [{"order": {"coupon_id": None}}]),
        (nest_order(total=serializers.IntegerField()), []),
        (build_serializer(coupon=serializers.CharField(source="name")), []),
        (lambda line: line.order.total, []),
    ],
)
def test_cleared_key_of_a_related_row_is_reported_if_it_is_sent(tables, serializer, expected):
    order = Order.objects.create(coupon=Coupon.objects.create())
    Line.objects.create(order=order)
    connect(serializer, Line, related=["order"])
    order.coupon.save()
    order.coupon.delete()
    assert updates() == expected


@pytest.mark.parametrize("source", ["orders", "orders.all"])
def test_cleared_key_in_a_nested_list_is_reported(tags, source):
    order = Order.objects.create(coupon=Coupon.objects.create())
    order.tags.add(tags[0])
    nested = build_serializer(coupon_id=serializers.IntegerField())(source=source, many=True)
    connect(build_serializer(rows=nested), Tag, related=["orders"])
    order.coupon.delete()
    assert updates() == [{"rows": [{"coupon_id": None}]}]


def test_serializer_that_fails_for_an_anonymous_user_gets_no_request(db):
    class Serializer(serializers.Serializer):
        def to_representation(self, group):
            request = self.context.get("request")
            return {"is_member": bool(request) and Group.objects.filter(user=request.user).exists()}

    connect(Serializer, Group)
    Group.objects.create()
    assert events() == [("created", {"is_member": False})]
