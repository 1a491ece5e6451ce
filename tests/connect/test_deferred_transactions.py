"""Every outermost atomic block emits one event for each row that it has changed."""

import os
import subprocess
import sys
import threading
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import Group, Permission
from django.db import connection, transaction
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.test import AsyncClient, TestCase
from django.urls import path
from django.utils import timezone

from tests.support.connect.model_events import connect, count_queries, events, names, update_with_sql
from tests.support.connect.models import Invoice, Order, Page, Tag
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import cancel_event, emit, emit_many, remove_tenant
from webhooks_app.models import OutboxEntry
from webhooks_app.testing import captured_events
from webhooks_app.worker import inline


class Rollback(Exception):
    pass


def connect_orders(**options):
    connect(lambda order: [order.name, names("lines")(order)], related=["lines"], **options)


def place_order(name="a"):
    order = Order.objects.create(name="new")
    order.lines.create(name="x")
    order.name = name
    order.save()
    return order


def rename(row, name):
    row.name = name
    row.save()


@contextmanager
def rolled_back_block():
    with suppress(Rollback), transaction.atomic():
        yield
        raise Rollback


@contextmanager
def rolled_back_savepoint():
    savepoint = connection.savepoint()
    yield
    connection.savepoint_rollback(savepoint)


rollbacks = pytest.mark.parametrize("rolled_back", [rolled_back_block, rolled_back_savepoint])


@pytest.mark.parametrize("inner", [nullcontext, transaction.atomic])
def test_outermost_block_emits_one_event_before_it_commits(tables, inner):
    seen = []
    connect_orders()
    with transaction.atomic():
        transaction.on_commit(lambda: seen.extend(events()))
        with inner():
            place_order()
        assert events() == []
    assert seen == [("created", ["a", "x"])]


def test_callback_after_the_commit_has_its_own_events(tables):
    connect_orders()
    with transaction.atomic():
        order = place_order()
        transaction.on_commit(lambda: rename(order, "b"))
    assert events() == [("created", ["a", "x"]), ("updated", ["b", "x"])]


def test_block_without_a_connected_write_runs_no_query_and_registers_no_callback(tables):
    callbacks = []

    @transaction.atomic
    def write():
        Tag.objects.create()
        emit("tag.created", {})
        callbacks.append(len(connection.run_on_commit))

    assert count_queries(write) == 2
    connect_orders()
    assert count_queries(write) == 2
    assert callbacks[0] == callbacks[1]


@pytest.mark.parametrize("error", [ValueError, KeyboardInterrupt])
def test_exception_of_a_serializer_rolls_the_block_back(tables, error):
    def serialize(order):
        if order.name == "bad":
            raise error
        return order.name

    @transaction.atomic
    def write():
        transaction.on_commit(pytest.fail)
        Order.objects.create(name="good")
        Order.objects.create(name="bad")

    connect(serialize)
    with pytest.raises(error):
        write()
    assert (Order.objects.count(), events(), connection.in_atomic_block) == (0, [], False)
    Order.objects.create(name="next")
    assert events() == [("created", "next")]


def test_block_that_rolls_back_serializes_nothing(tables):
    connect(pytest.fail)
    with rolled_back_block():
        Order.objects.create()
    with transaction.atomic():
        Order.objects.create()
        transaction.set_rollback(True)
    assert (Order.objects.count(), events()) == (0, [])


@rollbacks
def test_savepoint_takes_its_changes_with_it(tables, rolled_back):
    kept = Order.objects.create()
    undone = Order.objects.create()
    connect_orders()
    with transaction.atomic():
        rename(kept, "before")
        with rolled_back():
            rename(undone, "undone")
            undone.lines.create()
            place_order()
        kept.lines.create(name="x")
    assert events() == [("updated", ["before", "x"])]


@rollbacks
@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}, {"condition": bool}])
@pytest.mark.parametrize("write", [lambda _: emit("undone", {}), Order.delete], ids=["emit", "delete"])
def test_event_that_a_savepoint_wrote_early_is_written_again(tables, rolled_back, options, write):
    order = Order.objects.create()
    connect_orders(**options)
    with transaction.atomic():
        rename(order, "a")
        with rolled_back():
            write(order)
        emit("order.paid", {})
    assert events() == [("updated", ["a", ""]), ("order.paid", {})]


def test_decorator_that_is_reused_and_calls_itself(tables):
    connect_orders()

    @transaction.atomic
    def place(name, depth=0, *, fails=False):
        order = place_order(name) if depth == 0 else place(name, depth - 1)
        rename(order, f"{name}{depth}")
        if fails:
            raise Rollback
        return order

    place("a", 2)
    with pytest.raises(Rollback):
        place("b", fails=True)
    place("c")
    assert events() == [("created", ["a2", "x"]), ("created", ["c0", "x"])]


@pytest.mark.pg
def test_threads_that_share_a_decorator(tables):
    connect_orders()
    have_written = threading.Barrier(2, timeout=TIMEOUT_SECONDS)

    @transaction.atomic
    def place(name):
        place_order(name)
        have_written.wait()
        transaction.set_rollback(name == "undone")

    in_threads(lambda: place("kept"), lambda: place("undone"))
    assert events() == [("created", ["kept", "x"])]


def synchronous_view(request):
    place_order()
    return HttpResponse()


async def asynchronous_view(request):
    """It enters and leaves a block in different contexts."""
    block = transaction.atomic()
    await sync_to_async(block.__enter__)()
    order = await Order.objects.acreate(name="a")
    await order.lines.acreate(name="x")
    await order.asave()
    await sync_to_async(block.__exit__)(None, None, None)
    await sync_to_async(transaction.atomic(place_order))("b")
    await Order.objects.acreate(name="c")
    return HttpResponse()


urlpatterns = [path("sync", synchronous_view), path("async", asynchronous_view)]


@pytest.mark.urls(__name__)
def test_atomic_requests(tables, client, monkeypatch):
    connect_orders()
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    client.get("/sync")
    assert events() == [("created", ["a", "x"])]


@pytest.mark.urls(__name__)
def test_async_view(tables):
    connect_orders()
    async_to_sync(AsyncClient().get)("/async")
    assert events() == [("created", ["a", "x"]), ("created", ["b", "x"]), ("created", ["c", ""])]


def test_admin_serializes_a_row_once(admin_client):
    calls = []
    connect(lambda group: calls.append(1) or group.permissions.count(), Group)
    admin_client.post("/admin/auth/group/add/", {"name": "g", "permissions": [Permission.objects.first().pk]})
    assert (events(), len(calls)) == ([("created", 1)], 1)


@pytest.mark.django_db(databases="__all__")
def test_each_database_has_its_own_block(settings):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}
    connect(lambda group: group.name, Group)
    second = OutboxEntry.objects.using("second")
    with transaction.atomic():
        first = Group.objects.create(name="a")
        with transaction.atomic(using="second"):
            rename(Group.objects.using("second").create(name="b"), "c")
            assert second.count() == 0
        assert (events(), second.count()) == ([], 1)
        rename(first, "d")
    assert events() == [("created", "d")]


@pytest.mark.parametrize(
    "pay",
    [
        lambda order: emit("order.paid", {}, owner=order),
        lambda order: emit_many([{"type": "order.paid", "data": {}, "owner": order}]),
    ],
    ids=["emit", "emit_many"],
)
def test_explicit_event_follows_the_events_of_earlier_saves(tables, pay):
    connect_orders(owner=lambda order: order)
    with transaction.atomic():
        order = place_order()
        pay(order)
        order.lines.create(name="y")
    with transaction.atomic():
        order.lines.create(name="z")
        pay(order)
        rename(order, "b")
    assert events() == [
        ("created", ["a", "xy"]),
        ("order.paid", {}),
        ("updated", ["a", "xyz"]),
        ("order.paid", {}),
        ("updated", ["b", "xyz"]),
    ]
    assert list(OutboxEntry.objects.order_by("id").values_list("sequence", flat=True)) == [1, 2, 3, 4, 5]


def test_each_call_of_a_decorated_function_keeps_the_order(db):
    @transaction.atomic(savepoint=False)
    def place(name):
        Group.objects.create(name=name)
        emit("placed", name)

    connect(lambda group: group.name, Group)
    place("a")
    place("b")
    assert events() == [("created", "a"), ("placed", "a"), ("created", "b"), ("placed", "b")]


@pytest.mark.parametrize(
    ("name", "expected"),
    [("a", ("updated", {"total": 5, "name": "a"})), ("private", ("deleted", {"total": 5, "name": "a"}))],
)
def test_save_does_not_hide_a_waiting_change_whose_earlier_state_is_unknown(tables, name, expected):
    order = Order.objects.create(name="a")
    connect(
        lambda order: {"total": order.total, "name": order.name},
        condition=lambda order: order.name != "private",
        only_if_changed=True,
        include_previous=True,
    )
    with transaction.atomic():
        update_with_sql(Order, total=5)
        order.refresh_from_db()
        post_save.send(Order, instance=order, created=False)
        rename(order, name)
    assert events() == [expected]


def test_project_can_catch_the_error_of_a_waiting_save_and_repair_the_row(tables):
    connect(lambda order: order.lines.get().name)
    with transaction.atomic():
        orders = [Order.objects.create(), Order.objects.create()]
        with pytest.raises(Exception, match="does not exist"):
            emit("order.paid", {})
        for order, name in zip(orders, "ab", strict=True):
            order.lines.create(name=name)
        emit("order.paid", {})
    assert events() == [("created", "a"), ("created", "b"), ("order.paid", {})]


def test_receiver_that_emits_does_not_hide_the_writes_of_a_later_one(tables, listen):
    connect(lambda order: order.total)
    listen(post_save, Order, lambda **_: emit("order.saved", {}))
    listen(post_save, Order, lambda **_: Order.objects.update(total=5), last=True)
    with transaction.atomic():
        Order.objects.create()
    assert events() == [("created", 5), ("order.saved", {})]


def test_receiver_that_emits_does_not_hide_the_rows_that_a_save_stores_later(tables, listen):
    connect(lambda page: page.texts, Page)
    listen(post_save, Page, lambda **_: emit("page.saved", {}))
    with transaction.atomic():
        Page.objects.create(texts=["a"])
    assert ("created", ["a"]) in events()


def test_serializer_that_emits(tables):
    connect(lambda order: emit("serialized", order.name) and order.name)
    with transaction.atomic():
        for name in "ab":
            Order.objects.create(name=name)
        emit("last", {})
    assert [data for _, data in events()] == ["a", "a", "b", "b", {}]


def test_removing_a_tenant_erases_the_events_of_waiting_saves(tables):
    connect(lambda order: order.name, tenant=lambda _: "acme")
    with transaction.atomic():
        Order.objects.create(name="personal")
        remove_tenant("acme")
    inline.run_jobs()
    assert [
        body for body in OutboxEntry.objects.values_list("body", flat=True) if b"personal" in bytes(body)
    ] == []


def test_event_of_a_waiting_save_can_be_canceled(tables):
    tomorrow = timezone.now() + timedelta(days=1)
    connect(lambda order: order.name, event_id="name", deliver_at=lambda _: tomorrow)
    with transaction.atomic():
        Order.objects.create(name="a")
        assert cancel_event("a")


@pytest.mark.parametrize(("related", "expected"), [([], []), (["invoice"], ["deleted"])])
def test_row_that_loses_an_object_is_deleted_if_the_relation_is_listed(tables, related, expected):
    """Without `related`, only the intermediate state "closed" would have emitted the event."""
    order = Order.objects.create(name="open")
    Invoice.objects.create(order=order)
    connect(str, condition=lambda row: hasattr(row, "invoice") and row.name != "closed", related=related)
    for is_rolled_back in [True, False]:
        with transaction.atomic():
            Invoice.objects.all().delete()
            rename(order, "closed")
            rename(order, "open")
            transaction.set_rollback(is_rolled_back)
    assert [event_type for event_type, _ in events()] == expected


@pytest.mark.parametrize("database", ["db", "transactional_db"])
def test_test_case_behaves_like_production(request, listen, database):
    request.getfixturevalue(database)

    def rename_again(instance, created, **_):
        if created and instance.name == "a":
            rename(instance, "b")

    connect(lambda group: group.name, Group)
    listen(post_save, Group, rename_again)
    with captured_events() as captured:
        group = Group.objects.create(name="a")
        rename(group, "c")
        with transaction.atomic():
            rename(group, "d")
            with TestCase.captureOnCommitCallbacks(execute=True):
                rename(group, "e")
                Group.objects.create(name="other")
    expected = [("created", "a"), ("updated", "b"), ("updated", "c"), ("updated", "e"), ("created", "other")]
    assert [(event.type, event.data) for event in captured] == expected


def test_capture_inside_a_block_has_the_events_of_its_own_saves(tables):
    connect_orders()
    with transaction.atomic():
        place_order("a")
        with captured_events() as captured:
            place_order("b")
        place_order("c")
    assert [event.data for event in captured] == [["b", "x"]]
    assert OutboxEntry.objects.filter(dispatched_at=None).count() == 2


@pytest.mark.slow
def test_django_is_wrapped_once_and_only_if_a_model_is_connected():
    program = """
import django, inspect
from django.db.models import QuerySet
from django.db.models.deletion import Collector
from django.db.transaction import Atomic
def list_methods():
    return [Atomic.__enter__, Atomic.__exit__, Collector.delete, QuerySet.update, QuerySet.bulk_create]
originals = list_methods()
django.setup()
from django.contrib.auth.models import Group, User
from webhooks_app import connect_model, testing
assert list_methods() == originals
connect_model(Group, events={"updated": "row.updated"}, serializer=str)
wrappers = list_methods()
assert [inspect.unwrap(method) for method in wrappers] == [inspect.unwrap(method) for method in originals]
assert set(wrappers).isdisjoint(originals)
connect_model(User, events={"updated": "row.updated"}, serializer=str)
assert list_methods() == wrappers
"""
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "tests.settings"}
    result = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
