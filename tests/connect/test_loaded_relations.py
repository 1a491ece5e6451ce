"""A relation gives its stored row, or the loaded object if there is none or the project prefers it."""

import copy
from contextlib import nullcontext
from functools import cached_property

import pytest
from django.db import connection, transaction
from django.db.models import prefetch_related_objects
from django.db.models.signals import post_delete, post_save
from django.test.utils import CaptureQueriesContext

from tests.support.connect.model_events import connect, events, update_with_sql, updates
from tests.support.connect.models import Coupon, Gift, Invoice, Line, Note, Order, Remark, RushOrder, Tracker
from webhooks_app.models import OutboxEntry

blocks = pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
both_rules = pytest.mark.parametrize("use_loaded", [False, True])


def read_invoice(order):
    return order.invoice.name if hasattr(order, "invoice") else None


@blocks
@pytest.mark.parametrize("related", [[], ["order"]])
def test_row_that_is_created_for_a_deleted_object(tables, listen, block, related):
    connect(lambda note: [note.order.pk, note.order.name], Note, tenant="order.name", related=related)
    listen(post_delete, Order, lambda instance, **_: Note.objects.create(order=instance))
    order = Order.objects.create(pk=7, name="acme")
    with block():
        order.delete()
    assert events() == [("created", [7, "acme"])]
    assert OutboxEntry.objects.get().tenant_id == "acme"


@pytest.mark.slow
@blocks
@pytest.mark.parametrize(
    "tenant", ["line.order.name", "line.order.pk", lambda remark: remark.line.order.name]
)
@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize("is_in_receiver", [False, True])
def test_tenant_that_is_deleted_two_relations_away(tables, listen, block, tenant, is_loaded, is_in_receiver):
    def add_remark(instance, **_):
        Remark.objects.create(line=instance)

    order = Order.objects.create(pk=7, name="7")
    line = order.lines.create()
    if not is_loaded:
        line = Line.objects.get()
    connect(lambda remark: remark.name, Remark, tenant=tenant)
    with block():
        if is_in_receiver:
            listen(post_delete, Line, add_remark)
        else:
            add_remark(line)
        order.delete()
    assert OutboxEntry.objects.get().tenant_id == "7"


def test_deferred_row_whose_relation_is_cleared_has_no_tenant(tables):
    order = Order.objects.create(coupon=Coupon.objects.create(name="acme"))
    connect(lambda note: note.name, Note, tenant="order.coupon.name")
    with transaction.atomic():
        Note.objects.create(order_id=order.pk)
        Order.objects.update(coupon=None)
    assert OutboxEntry.objects.get().tenant_id is None


def test_row_that_is_saved_while_its_one_to_one_object_is_deleted(tables, listen):
    invoice = Invoice.objects.create(order=Order.objects.create(), name="a")
    connect(lambda order: order.invoice.name)
    listen(post_delete, Invoice, lambda instance, **_: instance.order.save())
    invoice.delete()
    assert updates() == ["a"]


@pytest.mark.parametrize("related", [[], ["invoice"]])
def test_one_to_one_object_that_is_saved_afterwards(tables, related):
    connect(lambda order: order.invoice.name, related=related)
    order = Order()
    invoice = Invoice(order=order, name="a")
    with transaction.atomic():
        order.save()
        invoice.save()
    assert events() == [("created", "a")]


def test_foreign_key_to_an_object_that_is_saved_afterwards(tables):
    connect(lambda line: line.order.name, Line)
    order = Order(pk="7", name="a")
    with transaction.atomic():
        Line.objects.create(order=order)
        order.save()
    assert events() == [("created", "a")]


@blocks
@pytest.mark.parametrize("is_new", [False, True])
def test_stored_one_to_one_object_that_is_attached_before_its_save(tables, block, is_new):
    invoice = Invoice.objects.create(order=Order.objects.create(), name="acme")
    order = Order() if is_new else Order.objects.create()
    connect(lambda order: order.invoice.name, tenant=lambda order: order.invoice.name)
    invoice.order = order
    with block():
        order.save()
        invoice.save()
    assert events() == [("created" if is_new else "updated", "acme")]
    assert OutboxEntry.objects.get().tenant_id == "acme"


@blocks
@pytest.mark.parametrize(
    "delete", [lambda order: order.invoice.delete(), lambda _: Invoice.objects.all().delete()]
)
def test_one_to_one_object_that_was_just_deleted(tables, block, delete):
    order = Invoice.objects.create(order=Order.objects.create(), name="acme").order
    connect(lambda order: order.invoice.name, tenant=lambda order: order.invoice.name)
    with block():
        delete(order)
        order.save()
    assert updates() == ["acme"]
    assert OutboxEntry.objects.get().tenant_id == "acme"


def move_invoice(order):
    invoice = order.invoice
    invoice.order = Order.objects.bulk_create([Order()])[0]
    invoice.save()


@blocks
@pytest.mark.parametrize(
    ("related", "delete"),
    [
        (["invoice"], lambda order: order.invoice.delete()),
        (["invoice"], lambda order: Invoice.objects.all().delete()),
        (["invoice"], lambda order: update_with_sql(Invoice, order_id=Order.objects.create().pk)),
        ([], lambda order: (order.invoice.delete(), order.refresh_from_db())),
        ([], move_invoice),
    ],
)
def test_one_to_one_relation_that_was_cleared_stays_empty(tables, block, related, delete):
    order = Invoice.objects.create(order=Order.objects.create(), name="a").order
    connect(read_invoice, related=related)
    with block():
        delete(order)
        order.save()
    assert set(updates()) == {None}


@both_rules
@pytest.mark.parametrize("stored", [None, "stored"])
def test_foreign_key_that_was_not_saved_keeps_its_stored_value(tables, use_loaded, stored):
    order = Order.objects.create(coupon=stored and Coupon.objects.create(name=stored))
    connect(lambda order: order.coupon and order.coupon.name, use_loaded_relations=use_loaded)
    order.coupon = Coupon(pk=100, name="assigned")
    order.save(update_fields=["name"])
    assert updates() == [stored]


@pytest.mark.parametrize("model", [Gift, RushOrder])
def test_related_object_keeps_its_class(tables, model):
    order = model.objects.create(name="stored")
    connect(lambda line: [type(line.order).__name__, line.order.name, line.order.editor], Line)
    order.name = "unsaved"
    order.editor = "import"
    Line.objects.create(order=order).delete()
    data = [model.__name__, "stored", "import"]
    assert events() == [("created", data), ("deleted", data)]


def test_previous_related_object_has_the_class_of_the_foreign_key(tables):
    line = Line.objects.create(order=Gift.objects.create(name="a"))
    connect(
        lambda line: {"name": line.name, "order": f"{type(line.order).__name__} {line.order.name}"},
        Line,
        only_if_changed=True,
        include_previous=True,
    )
    line.name = "renamed"
    line.save()
    line.order = Gift.objects.create(name="b")
    line.save()
    assert [data["_previous"] for data in updates()] == [{"name": ""}, {"order": "Order a"}]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, "new"),
        ({"use_loaded_relations": True}, "new"),
        ({"use_loaded_relations": True, "only_if_changed": True}, "new"),
        ({"related": ["invoice"]}, "new"),
    ],
)
def test_related_object_that_is_changed_first_and_saved_last(tables, options, expected):
    order = Invoice.objects.create(order=Order.objects.create(), name="old").order
    connect(read_invoice, **options)
    order.invoice.name = "new"
    with transaction.atomic():
        order.save()
        order.invoice.save()
    assert updates() == [expected]


def test_loaded_object_is_used_without_a_query_but_not_for_a_deletion(tables):
    order = Order.objects.create(name="open")
    connect(lambda line: line.order.name, Line, use_loaded_relations=True)
    order.name = "paid"
    with CaptureQueriesContext(connection) as queries:
        line = Line.objects.create(order=order)
    line.delete()
    assert events() == [("created", "paid"), ("deleted", "open")]
    assert not [query for query in queries if 'FROM "connect_order"' in query["sql"]]


def test_relation_in_related_is_read_even_if_loaded_objects_are_used(tables):
    order = Order.objects.create(name="old")
    connect(lambda line: line.order.name, Line, related=["order"], use_loaded_relations=True)
    with transaction.atomic():
        Line.objects.create(order=order)
        Order(pk=order.pk, name="new").save()
    assert events() == [("created", "new")]


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
def test_relation_that_nothing_reads_costs_no_query(tables, options):
    def count_queries(line):
        with CaptureQueriesContext(connection) as queries:
            line.save()
            line.delete()
        return len(queries)

    order = Order.objects.create()
    order.tracker = Tracker(order)
    connect(lambda line: line.name, Line, **options)
    assert count_queries(Line(order=order)) == count_queries(Line(order_id=order.pk))


@pytest.mark.parametrize(
    "prepare", [copy.copy, lambda line: prefetch_related_objects([line], "order") or line]
)
def test_attributes_survive_the_serializers_own_loading(tables, monkeypatch, prepare):
    monkeypatch.setattr("django.db.models.base.apps", Line._meta.apps)  # `copy()` looks the model up.
    order = Order.objects.create()
    order.editor = "import"
    connect(lambda line: prepare(line).order.editor, Line)
    Line.objects.create(order=order)
    assert events() == [("created", "import")]


def test_attributes_of_a_related_object_are_those_of_the_save(tables):
    order = Order.objects.create(name="a")
    order.tracker = Tracker(order)
    order.reasons = ["first"]
    order.rows = list(range(1_000))
    connect(lambda line: [line.order.tracker.list_changes(), line.order.reasons, len(line.order.rows)], Line)
    order.name = "b"
    with transaction.atomic():
        Line.objects.create(order=order)
        order.tracker.reset()
        order.reasons.clear()
    assert events() == [("created", [{"name": "a"}, ["first"], 1_000])]


@blocks
def test_unsaved_object_is_not_part_of_the_state_before_the_save(tables, block):
    order = Order.objects.create()
    connect(read_invoice, condition=lambda order: hasattr(order, "invoice"), related=["invoice"])
    invoice = Invoice(order=order, name="a")
    with block():
        order.save()
        invoice.save()
    assert events()[0] == ("created", "a")


def test_large_collection_of_the_row_keeps_the_items_that_it_had_at_the_save(tables):
    connect(lambda order: len(order.rows))
    order = Order()
    order.rows = list(range(1_000))
    with transaction.atomic():
        order.save()
        order.rows.clear()
    assert events() == [("created", 1_000)]


def is_open(order):
    return hasattr(order, "invoice") and order.name != "closed"


@blocks
@pytest.mark.parametrize("names", [["closed"], ["closed", "closed"], ["a", "b", "closed", "closed"]])
def test_row_that_loses_its_object_and_is_closed_is_deleted_once(tables, block, names):
    order = Order.objects.create(name="a")
    Invoice.objects.create(order=order)
    connect(lambda order: order.pk, condition=is_open)
    with block():
        order.invoice.delete()
        for name in names:
            order.name = name
            order.save()
    assert events() == [("deleted", order.pk)]


@blocks
def test_row_that_only_loses_its_object_is_not_deleted_at_each_save(tables, block):
    order = Order.objects.create(name="a")
    Invoice.objects.create(order=order)
    connect(lambda order: order.pk, condition=is_open)
    with block():
        order.invoice.delete()
        order.save()
        order.save()
    assert events() == []


@pytest.mark.parametrize("has_receiver", [False, True])
def test_save_that_waits_for_its_object_keeps_its_arguments(tables, listen, has_receiver):
    connect(
        read_invoice,
        condition=is_open,
        related=["invoice", "lines"],
        tenant=lambda order: getattr(order, "account", None),
        event_id=lambda order: f"order-{order.pk}",
    )
    if has_receiver:
        listen(post_save, Order, lambda **_: None)
    order = Order(pk=7)
    order.account = "acme"
    invoice = Invoice(order=order, name="a")
    with transaction.atomic():
        order.save()
        Line.objects.create(order_id=7)
        invoice.save()
    assert events() == [("created", "a")]
    assert OutboxEntry.objects.values_list("tenant_id", "event_id").get() == ("acme", "order-7")


def test_deletion_prefers_a_cached_value_to_an_empty_relation(tables, monkeypatch):
    def list_history(order):
        if hasattr(order, "invoice") and order.invoice.pk is None:
            raise ValueError("A deleted invoice has no children.")
        return [read_invoice(order)]

    history = cached_property(list_history)
    history.__set_name__(Order, "history")
    monkeypatch.setattr(Order, "history", history, raising=False)
    order = Order.objects.create()
    Invoice.objects.create(order=order, name="a")
    connect(lambda order: order.history)
    assert order.history == ["a"]
    order.invoice.delete()
    order.delete()
    assert events() == [("deleted", ["a"])]


@blocks
def test_refreshed_row_that_another_instance_has_created_again_is_deleted(tables, block):
    order = Order.objects.create(name="open")
    Invoice.objects.create(order=order)
    connect(lambda order: order.pk, condition=is_open)

    def save(instance, name):
        with block():
            instance.name = name
            instance.save()

    save(order, "closed")
    order.invoice.delete()
    save(order, "open")
    other = Order.objects.get()
    save(other, "closed")
    Invoice.objects.create(order=other)
    save(other, "open")
    order.refresh_from_db()
    order.invoice.delete()
    save(order, "closed")
    assert [action for action, _ in events()] == ["deleted", "created", "deleted"]
