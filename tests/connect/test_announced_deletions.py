"""A deletion that a project announces with both signals ends with one `deleted` event."""

import pickle
from contextlib import nullcontext

import pytest
from django.db import connection, transaction
from django.db.models.signals import post_delete, post_save, pre_delete

from tests.support.connect.model_events import connect, events, names
from tests.support.connect.models import Gift, Line, Order
from webhooks_app.models import OutboxEntry

blocks = pytest.mark.parametrize("block", [nullcontext, transaction.atomic])


def soft_delete(row, using, *, sends_post_delete, **details):
    pre_delete.send(type(row), instance=row, using=using, **details)
    row.name = "hidden"
    row.save(update_fields=["name"])
    if sends_post_delete:
        post_delete.send(type(row), instance=row, using=using, **details)


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("using", [None, "default"])
@pytest.mark.parametrize(
    ("options", "expected"),
    [({}, ("updated", "hidden")), ({"condition": lambda order: order.name == "a"}, ("deleted", "a"))],
)
def test_soft_deletion_without_post_delete_is_a_save(tables, block, using, options, expected):
    order = Order.objects.create(name="a")
    connect(lambda order: order.name, **options)
    with block():
        soft_delete(order, using, sends_post_delete=False)
    assert events() == [expected]


@pytest.mark.parametrize("using", [None, "default"])
def test_soft_deletion_of_a_related_row(tables, using):
    line = Order.objects.create().lines.create(name="a")
    connect(names("lines"), related=["lines"])
    soft_delete(line, using, sends_post_delete=False)
    assert events() == [("updated", "hidden")]
    line._state.fields_cache.clear()
    assert pickle.loads(pickle.dumps(line._state)).db == "default"


@blocks
def test_deletion_signals_from_the_project(tables, block):
    order = Order.objects.create(name="a")
    connect(lambda order: order.name)
    with block():
        pre_delete.send(Order, instance=order, using="default")
        with connection.cursor() as cursor:
            cursor.execute("DELETE FROM connect_order")
        post_delete.send(Order, instance=order, using="default")
    assert events() == [("deleted", "a")]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("actions", [["deleted"], ["created", "deleted"]])
def test_soft_deletion_without_an_updated_event(tables, block, actions):
    order = Order.objects.create(name="a")
    connect(lambda order: order.name, events={action: action for action in actions})
    with block():
        soft_delete(order, "default", sends_post_delete=True)
    assert events() == [("deleted", "a")]


def hide(row):
    row.name = "hidden"
    row.save()


@blocks
@pytest.mark.parametrize(
    ("serializer", "options", "expected"),
    [
        (lambda order: order.name, {}, ["updated", "deleted"]),
        (lambda order: order.name, {"condition": lambda _: True}, ["updated", "deleted"]),
        (lambda order: order.total, {"only_if_changed": True}, ["deleted"]),
        (
            lambda order: order.name,
            {"condition": lambda _: True, "events": {"deleted": "deleted"}},
            ["deleted"],
        ),
    ],
)
def test_soft_deletion_with_both_signals_ends_with_deleted(tables, block, serializer, options, expected):
    order = Order.objects.create(name="a")
    data = serializer(order)
    connect(serializer, **options)
    with block():
        soft_delete(order, "default", sends_post_delete=True)
    assert [name for name, _ in events()] == expected
    assert events()[-1] == ("deleted", data)
    times = list(OutboxEntry.objects.order_by("id").values_list("occurred_at", flat=True))
    assert times == sorted(times)


@blocks
@pytest.mark.parametrize(
    "remove",
    [
        hide,
        lambda order: hide(Order.objects.get()),
        lambda order: Order.objects.update(name="hidden"),
        lambda order: Order.objects.all().delete(),
        Order.delete,
    ],
)
def test_deleted_is_emitted_once_however_the_row_is_removed(tables, block, remove):
    order = Order.objects.create(name="a")
    connect(lambda order: order.name, condition=lambda order: order.name == "a")
    with block():
        pre_delete.send(Order, instance=order)
        remove(order)
        post_delete.send(Order, instance=order)
    assert events() == [("deleted", "a")]


def test_restored_row_can_be_deleted_again(tables):
    order = Order.objects.create(name="a")
    unfinished = Order.objects.create(name="a")
    connect(lambda order: order.name)
    pre_delete.send(Order, instance=unfinished)
    for _ in range(2):
        soft_delete(order, "default", sends_post_delete=True)
    assert [name for name, _ in events()] == ["updated", "deleted"] * 2


@blocks
@pytest.mark.parametrize("details", [{}, {"origin": None}])
def test_row_that_a_soft_deletion_cascades_to_ends_with_deleted(tables, block, details):
    order = Order.objects.create(name="a")
    line = order.lines.create(name="b")
    connect(lambda line: [line.name, line.order.name], Line, related=["order"])
    with block():
        pre_delete.send(Order, instance=order, **details)
        hide(order)
        soft_delete(line, "default", sends_post_delete=True, **details)
        post_delete.send(Order, instance=order, **details)
    assert events()[-1] == ("deleted", ["b", "hidden"])


@pytest.mark.parametrize("last", [False, True])
def test_soft_deletion_in_a_receiver_ends_with_deleted(tables, listen, last):
    def delete_if_empty(instance, update_fields, **_):
        if update_fields is None:
            soft_delete(instance, "default", sends_post_delete=True)

    connect(lambda order: order.name, only_if_changed=True)
    listen(post_save, Order, delete_if_empty, last=last)
    Order.objects.create(name="a")
    assert events() == [("created", "a"), ("updated", "hidden"), ("deleted", "a")]


def test_soft_deletion_of_a_child_model(tables):
    gift = Gift.objects.create(name="a")
    connect(lambda order: order.name)
    soft_delete(gift, "default", sends_post_delete=True)
    assert events() == [("updated", "hidden"), ("deleted", "a")]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize(
    ("model", "options", "sends_post_delete", "expected"),
    [
        (Order, {}, True, [("updated", "hidden"), ("deleted", "a")]),
        (Gift, {}, True, [("updated", "hidden"), ("deleted", "a")]),
        (Order, {"condition": lambda order: order.name == "a"}, True, [("deleted", "a")]),
        (Order, {}, False, [("updated", "hidden")]),
    ],
)
def test_soft_deletion_that_passes_an_origin(tables, block, model, options, sends_post_delete, expected):
    order = model.objects.create(name="a")
    connect(lambda order: order.name, **options)
    with block():
        soft_delete(order, "default", sends_post_delete=sends_post_delete, origin=order)
    assert events() == expected


@pytest.mark.parametrize("only_if_changed", [False, True])
def test_restored_row_is_created_again_with_a_condition(tables, only_if_changed):
    order = Order.objects.create(name="a")
    connect(
        lambda order: order.total, condition=lambda order: order.name == "a", only_if_changed=only_if_changed
    )
    soft_delete(order, "default", sends_post_delete=True)
    order.name = "a"
    order.save()
    assert events() == [("deleted", 0), ("created", 0)]
