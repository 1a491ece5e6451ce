"""`suppress_model_events()` affects only the writes inside its block. The grid covers the kinds of writes."""

import asyncio
import contextvars
import threading

import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction
from django.db.models.signals import post_save

from tests.support.connect.model_events import connect, events, names, update_with_sql
from tests.support.connect.models import Coupon, Gift, Line, Order, RushOrder, Tag
from webhooks_app import emit, emit_model_events, suppress_model_events
from webhooks_app.exceptions import ConfigurationError

pytestmark = pytest.mark.usefixtures("tables")


def get_name(row):
    return row.name


def rename(row, name):
    row.name = name
    row.save()


def test_named_models_and_nested_blocks():
    connect(get_name)
    connect(get_name, Coupon)
    with suppress_model_events(Order):
        for model in (Order, RushOrder, Gift):
            model.objects.create(name="hidden")
        with suppress_model_events():
            Coupon.objects.create(name="hidden")
        Order.objects.create(name="hidden")
        Coupon.objects.create(name="coupon")
    Order.objects.create(name="order")
    assert events() == [("created", "coupon"), ("created", "order")]


@pytest.mark.parametrize("model", [Gift, RushOrder])
def test_parent_does_not_emit_in_place_of_its_subclass(model):
    connect(get_name)
    connect(get_name, model)
    with suppress_model_events(model):
        row = model.objects.create()
        rename(row, "hidden")
        row.delete()
    assert events() == []


def test_deleted_proxy_is_not_reported_as_updated():
    order = RushOrder.objects.create()
    order.lines.create()
    connect(names("lines"), related=["lines"])
    connect(names("lines"), RushOrder)
    with suppress_model_events(RushOrder):
        order.delete()
    assert events() == []


def test_coroutine_cannot_be_decorated():
    with pytest.raises(ConfigurationError, match="coroutine"):
        suppress_model_events()(asyncio.sleep)


def test_explicit_events_are_emitted():
    connect(get_name, only_if_changed=True)
    with transaction.atomic(), suppress_model_events():
        Order.objects.create(name="imported")
        emit("import.finished", 1)
        emit_model_events(Order.objects.all(), "created")
    assert events() == [("import.finished", 1), ("created", "imported")]


def test_earlier_write_keeps_its_event_if_the_row_is_deleted():
    connect(get_name)
    with transaction.atomic():
        order = Order.objects.create(name="kept")
        with suppress_model_events():
            order.delete()
    assert events() == [("created", "kept")]


def test_deferred_block_ends_inside_or_outside():
    connect(names("lines"), related=["lines"])
    with suppress_model_events(), transaction.atomic():
        Order.objects.create().lines.create(name="a")
    with transaction.atomic(), suppress_model_events():
        Order.objects.create().lines.create(name="b")
    assert events() == []


@pytest.mark.parametrize("last", [False, True])
def test_save_keeps_its_event_if_its_receiver_saves_silently(listen, last):
    @suppress_model_events()
    def number(instance, created, **_):
        if created:
            rename(instance, "A-1")

    listen(post_save, Order, number, last=last)
    connect(get_name)
    with transaction.atomic():
        Order.objects.create()
    assert events() == [("created", "A-1")]


@pytest.mark.parametrize(
    "options", [{"only_if_changed": True}, {"condition": lambda order: order.name != "a"}]
)
def test_later_save_has_the_same_events_as_after_raw_sql(options):
    def write_silently(order):
        with suppress_model_events():
            rename(order, "b")

    def list_events(write):
        order = Order.objects.create(name="a")
        count = len(events())
        with transaction.atomic():
            write(order)
            rename(order, "b")
            rename(order, "c")
        return events()[count:]

    connect(get_name, **options)
    expected = list_events(lambda _: update_with_sql(Order, name="b"))
    assert list_events(write_silently) == expected != []


def test_announced_save_and_links_are_suppressed():
    order = Order.objects.create()
    connect(names("tags"))
    with suppress_model_events(Order):
        order.tags.add(Tag.objects.create(name="a"))
        post_save.send(Order, instance=order, created=False)
        Tag.objects.all().delete()
    assert events() == []


def test_exception_ends_the_block():
    connect(get_name)
    with pytest.raises(KeyError), suppress_model_events():
        raise KeyError
    Order.objects.create(name="order")
    assert events() == [("created", "order")]


def test_other_thread_is_not_affected():
    def create():
        Order.objects.create(name="thread")
        connections.close_all()

    connect(get_name)
    with suppress_model_events():
        thread = threading.Thread(target=contextvars.Context().run, args=[create])
        thread.start()
        thread.join()
    assert events() == [("created", "thread")]


def test_other_tasks_are_not_affected():
    async def create_later(gate, name):
        await gate.wait()
        await Order.objects.acreate(name=name)

    async def run():
        inside = asyncio.Event()
        afterwards = asyncio.Event()
        sibling = asyncio.create_task(create_later(inside, "sibling"))
        with suppress_model_events():
            child = asyncio.create_task(create_later(afterwards, "child"))
            await Order.objects.acreate(name="hidden")
            inside.set()
            await sibling
        afterwards.set()
        await child

    connect(get_name)
    async_to_sync(run)()
    assert events() == [("created", "sibling"), ("created", "child")]


@pytest.mark.parametrize(
    ("argument", "message"),
    [(Line, "Line is not connected"), ("shop.Order", "classes"), (rename, "decorator")],
)
def test_invalid_argument(argument, message):
    connect(get_name, related=["lines"])
    with pytest.raises(ConfigurationError, match=message), suppress_model_events(argument):
        pass
