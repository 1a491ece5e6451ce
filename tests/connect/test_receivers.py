"""The project's signal receivers run when Django would run them. What they change gets an event."""

import itertools
from contextlib import nullcontext, suppress

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, IntegrityError, OperationalError, connection, transaction
from django.db.models import F
from django.db.models.signals import post_save, pre_save

from tests.support.connect.model_events import connect, events, updates
from tests.support.connect.models import Coupon, Gift, Invoice, Label, Line, Order, Page, RushOrder, Tag
from tests.support.pipeline.driving import in_threads
from webhooks_app import emit
from webhooks_app.exceptions import OutboxError
from webhooks_app.models import OutboxEntry
from webhooks_app.testing import captured_events


def save(row, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save()


def describe(order):
    return {"total": order.total, "lines": order.lines.count(), "coupon": order.coupon and order.coupon.name}


SAVES = {
    "create": (Order, lambda _: Order.objects.create()),
    "update": (Order, lambda order: save(order, total=1)),
    "proxy": (RushOrder, lambda _: RushOrder.objects.create()),
    "child": (Gift, lambda _: Gift.objects.create()),
    "line": (Line, lambda order: order.lines.create()),
    "named field": (Coupon, lambda order: save(order.coupon, name="new")),
    "link": (Label, lambda order: Label.objects.create(order=order, tag=Tag.objects.create())),
    "rows in memory": (Page, lambda _: Page.objects.create(texts=["a"])),
}


@pytest.fixture
def order(tables):
    return Order.objects.create(coupon=Coupon.objects.create(name="old"))


def connect_orders(**options):
    connect(describe, related=["lines", "coupon__name"], **options)


@pytest.mark.pg
@pytest.mark.parametrize("options", [{}, {"condition": bool}])
@pytest.mark.parametrize("write", SAVES)
def test_another_connection_finds_the_row_and_its_event(order, listen, write, options):
    def look_up(instance, **_):
        rows = type(instance).objects.filter(pk=instance.pk)
        found.extend(in_threads(lambda: (rows.exists(), OutboxEntry.objects.count())))

    found = []
    sender, run = SAVES[write]
    connect_orders(**options)
    connect(lambda page: page.texts, Page)
    listen(post_save, sender, look_up)
    run(order)
    assert found == [(True, 1)]
    assert events()[1:] == ([("updated", ["a"])] if sender is Page else [])


@pytest.mark.parametrize("signal", [pre_save, post_save], ids=["pre_save", "post_save"])
@pytest.mark.parametrize("write", ["create", "child", "line", "named field"])
def test_receiver_can_catch_an_error_and_open_a_durable_block(order, listen, write, signal):
    def receive(**_):
        with suppress(IntegrityError):
            Tag.objects.create(name=None)
        with transaction.atomic(durable=True):
            Tag.objects.create(name="kept")

    sender, run = SAVES[write]
    connect_orders()
    listen(signal, sender, receive, last=True)
    run(order)
    assert (len(events()), Tag.objects.get().name) == (1, "kept")


def test_exception_of_a_receiver_keeps_the_row_and_what_others_have_changed(tables, listen):
    connect(lambda order: order.total)
    listen(post_save, Order, lambda **_: Order.objects.update(total=5))
    listen(post_save, Order, lambda **_: 1 / 0, last=True)
    with pytest.raises(ZeroDivisionError):
        Order.objects.create()
    assert (Order.objects.get().total, events()) == (5, [("created", 0), ("updated", 5)])


def test_transaction_of_the_project_is_not_committed_early(tables, listen):
    connect(str)
    listen(post_save, Order, lambda **_: None)
    with transaction.atomic():
        Order.objects.create()
        transaction.set_rollback(True)
    transaction.set_autocommit(False)
    try:
        Order.objects.create()
        transaction.rollback()
    finally:
        transaction.set_autocommit(True)
    assert (Order.objects.count(), events()) == (0, [])


def test_row_that_no_receiver_completes_is_not_committed(tables, listen):
    connect(lambda order: order.invoice.name)
    listen(post_save, Order, lambda **_: None)
    with pytest.raises(Invoice.DoesNotExist):
        Order.objects.create()
    assert (Order.objects.count(), connection.in_atomic_block, connection.execute_wrappers) == (0, False, [])


def test_event_of_a_pre_save_receiver_is_rolled_back_with_the_save(tables, listen):
    connect(lambda order: order.name)
    listen(pre_save, Order, lambda instance, **_: emit("saving", instance.name))
    with pytest.raises(IntegrityError):
        Order.objects.create(name=None)
    Order.objects.create(name="a")
    assert events() == [("saving", "a"), ("created", "a")]
    with pytest.raises(OutboxError):
        emit("outside", {})


def test_receiver_emits_without_a_warning_in_a_test_case(db, listen, caplog):
    connect(lambda group: group.name, Group)
    listen(post_save, Group, lambda **_: emit("announced", {}))
    with captured_events() as captured:
        Group.objects.create(name="a")
    assert ([event.type for event in captured], caplog.messages) == (["created", "announced"], [])


def roll_back_a_save(order):
    with transaction.atomic():
        save(Order.objects.get(pk=order.pk), total=9)
        emit("undone", {})
        transaction.set_rollback(True)


def save_and_update(order):
    save(Order.objects.get(pk=order.pk), total=3)
    Order.objects.update(total=4)


CHANGES = {
    "nothing": (lambda _: Tag.objects.create(), []),
    "update": (lambda _: Order.objects.update(total=3), [{"total": 0}]),
    "save": (lambda order: save(Order.objects.get(pk=order.pk), total=3), [{"total": 0}]),
    "save and update": (save_and_update, [{"total": 0}, {"total": 3}]),
    "rollback": (roll_back_a_save, []),
    "bulk_create": (lambda order: Line.objects.bulk_create([Line(order=order)]), [{"lines": 1}]),
    "related row": (lambda _: Coupon.objects.update(name="newer"), [{"coupon": "old"}]),
}


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True, "include_previous": True}])
@pytest.mark.parametrize("change", CHANGES)
def test_change_of_a_receiver_follows_once(order, listen, change, options):
    run, previous = CHANGES[change]
    connect_orders(**options)
    listen(post_save, Line, lambda **_: run(order))
    order.lines.create()
    sent = updates()
    assert len(sent) == 1 + len(previous)
    if options:
        assert [data.pop("_previous") for data in sent] == [{"lines": 0}, *previous]
    assert sent[-1] == describe(Order.objects.get())


@pytest.mark.parametrize("is_nested_save", [False, True])
def test_named_field_that_only_a_receiver_changes(order, listen, is_nested_save):
    def rename(instance, **_):
        if not is_nested_save:
            Coupon.objects.update(name="new")
        elif instance.name != "new":
            save(instance, name="new")

    connect_orders()
    listen(post_save, Coupon, rename)
    order.coupon.save()
    assert [data["coupon"] for data in updates()] == ["new"]


def test_line_that_a_receiver_moves(order, listen):
    target = Order.objects.create(total=1)
    connect(lambda order: [order.total, order.lines.count()], related=["lines"])
    listen(post_save, Line, lambda **_: Line.objects.update(order=target))
    order.lines.create()
    assert updates() == [[0, 1], [0, 0], [1, 1]]


@pytest.mark.parametrize(("first", "expected"), [(0, ["created", "deleted"]), (1, ["created"])])
def test_receiver_that_changes_the_condition(tables, listen, first, expected):
    connect(lambda order: order.total, condition=lambda order: order.total == 0)
    listen(post_save, Order, lambda **_: Order.objects.update(total=1 - first))
    Order.objects.create(total=first)
    assert events() == [(event_type, 0) for event_type in expected]


def test_update_in_a_pre_save_receiver_counts_as_a_change(order, listen):
    connect_orders(only_if_changed=["total"])
    listen(pre_save, Line, lambda **_: Order.objects.update(total=F("total") + 1))
    order.lines.create()
    assert [data["total"] for data in updates()] == [1]


@pytest.mark.parametrize("total", [0, 1])
def test_value_that_differs_in_every_serialization_is_not_a_change(tables, listen, total):
    clock = itertools.count()
    connect(lambda order: {"total": order.total, "links": [{"signature": next(clock)}]})
    listen(post_save, Order, lambda **_: Order.objects.update(total=total))
    Order.objects.create()
    assert [data["total"] for _, data in events()] == list(range(total + 1))


def test_correction_is_not_a_duplicate_of_the_save(tables, listen):
    connect(lambda order: order.total, event_id=lambda order: f"order-{order.pk}")
    listen(post_save, Order, lambda **_: Order.objects.update(total=5))
    Order.objects.create()
    assert events() == [("created", 0), ("updated", 5)]


def test_attribute_that_an_earlier_receiver_sets(tables, listen):
    """A connection is a receiver too, and sees what the earlier ones have left on the instance."""
    listen(post_save, Order, lambda instance, **_: setattr(instance, "note", "early"))
    connect(lambda order: getattr(order, "note", None))
    listen(post_save, Order, lambda instance, **_: setattr(instance, "note", "late"), last=True)
    Order.objects.create()
    transaction.atomic(Order.objects.create)()
    assert events() == [("created", None), ("updated", "early"), ("created", "early")]


@pytest.mark.parametrize("touch", [Order.refresh_from_db, lambda order: Invoice(order=order)])
def test_receiver_that_changes_only_the_loaded_objects(tables, listen, touch):
    coupon = Coupon.objects.create()
    coupon.shop = "acme"
    connect(lambda order: [getattr(order.coupon, "shop", None), hasattr(order, "invoice")])
    listen(post_save, Order, lambda instance, **_: touch(instance))
    Order.objects.create(coupon=coupon)
    assert events() == [("created", ["acme", False])]


@pytest.mark.parametrize("actions", [["created"], ["created", "updated"], ["created", "deleted"]])
@pytest.mark.parametrize("tenant", ["acme", ""])
@pytest.mark.parametrize("is_nested_save", [False, True])
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_tenant_that_a_receiver_assigns_gets_the_row(tables, listen, block, is_nested_save, tenant, actions):
    def assign(instance, created, **_):
        if created:
            emit("assigning", {})
            save(instance, name=tenant) if is_nested_save else Order.objects.update(name=tenant)

    connect(bool, events={action: action for action in actions}, tenant=lambda order: order.name or None)
    listen(post_save, Order, assign)
    with block():
        Order.objects.create()
    created = OutboxEntry.objects.filter(type="created").order_by("pk")
    assert [entry.tenant_id for entry in created] == ([None, tenant] if tenant else [None])


@pytest.mark.django_db(transaction=True, databases=["default", "second"])
def test_receiver_of_a_nested_save_in_another_database_can_emit(tables, listen, configure):
    configure(OUTBOX_DATABASES=["default", "second"])
    connect(bool)
    connect(bool, Group)
    listen(post_save, Order, lambda **_: Group.objects.using("second").create())
    listen(post_save, Group, lambda **_: emit("done", {}))
    Order.objects.create()
    assert events() == [("created", True), ("done", {})]


def test_row_that_a_receiver_breaks_is_logged(tables, listen, caplog):
    connect(lambda order: 1 // order.total)
    listen(post_save, Order, lambda **_: Order.objects.update(total=0))
    Order.objects.create(total=1)
    assert events() == [("created", 1)]
    assert "No event includes the changes by signal receivers" in caplog.text


@pytest.mark.parametrize("write", ["create", "line", "named field"])
def test_database_error_after_the_receivers_does_not_fail_a_committed_save(order, listen, caplog, write):
    def fail_after_receivers(execute, *arguments):
        if received:
            raise OperationalError("the connection is lost")
        return execute(*arguments)

    received = []
    sender, run = SAVES[write]
    connect_orders()
    listen(post_save, sender, lambda **_: received.append(True))
    with connection.execute_wrapper(fail_after_receivers):
        run(order)
    assert len(events()) == 1
    assert "No event includes the changes by signal receivers" in caplog.text


@pytest.mark.pg
def test_database_error_after_the_receivers_is_raised_if_the_save_has_yet_to_commit(tables, listen):
    connect(lambda _: Order.objects.filter(total=1 / F("total")).count())
    listen(post_save, Order, lambda **_: Order.objects.update(total=0))
    transaction.set_autocommit(False)
    try:
        with pytest.raises(DatabaseError):
            Order.objects.create(total=1)
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def test_row_that_a_receiver_attaches_a_line_to_does_not_fail_the_save(order, listen, caplog):
    other = Order.objects.create()
    connect(lambda row: 1 // (other.pk - row.pk), related=["lines"])
    listen(post_save, Line, lambda **_: Line.objects.update(order=other))
    order.lines.create()
    assert other.lines.count() == 1
    assert (
        f"No event includes the changes by signal receivers of {Order._meta.label} {other.pk}" in caplog.text
    )


@pytest.mark.pg
@pytest.mark.parametrize(("restores", "expected"), [(False, [1, 2]), (True, [1, 2, 1])])
def test_save_of_another_connection_during_the_receivers(order, listen, restores, expected):
    def receive(instance, **_):
        if instance.total == 1:
            in_threads(lambda: save(Order.objects.get(), total=2))
            if restores:
                Order.objects.update(total=1)

    connect_orders(only_if_changed=True, include_previous=True)
    listen(post_save, Order, receive)
    save(order, total=1)
    sent = [(data["_previous"], data["total"]) for data in updates()]
    assert sent == [({"total": old}, new) for old, new in itertools.pairwise([0, *expected])]


@pytest.mark.pg
@pytest.mark.parametrize("write", ["create", "child", "line"])
def test_no_statement_separates_a_row_from_its_event(order, listen, write):
    """Before each statement, another connection sees what a crash at that moment would leave."""

    def count():
        return sender.objects.count() - rows_before, OutboxEntry.objects.count()

    def observe(execute, *arguments):
        states.update(in_threads(count))
        return execute(*arguments)

    states = set()
    sender, run = SAVES[write]
    rows_before = sender.objects.count()
    connect_orders()
    listen(post_save, sender, lambda **_: Tag.objects.create())
    with connection.execute_wrapper(observe):
        run(order)
    assert states == {(0, 0), (1, 1)}


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
@pytest.mark.parametrize("subclass", [Gift, RushOrder])
@pytest.mark.parametrize("total", [0, 5])
def test_connections_that_share_a_type_emit_it_once(tables, listen, total, subclass, options):
    order = subclass.objects.create()
    for model in (Order, subclass):
        connect(lambda row: (row.lines.count(), row.total), model, related=["lines"], **options)
    listen(post_save, Line, lambda **_: Order.objects.update(total=total))
    order.lines.create()
    assert updates() == [[1, 0], *([[1, total]] if total else [])]
