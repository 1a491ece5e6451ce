"""Cases beside the grid in which a loaded one-to-one object has no stored row."""

from functools import cached_property

import pytest
from django.db import DatabaseError, connection, transaction
from django.db.models import Value
from rest_framework import serializers

from tests.support.connect.model_events import connect, events, updates
from tests.support.connect.models import Gift, Invoice, Order
from webhooks_app import event_types
from webhooks_app.events import write_waiting_events
from webhooks_app.models import OutboxEntry


def read_invoice(order):
    return {"id": order.invoice.pk, "name": order.invoice.name} if hasattr(order, "invoice") else None


def save_with_new_invoice(name):
    invoice = Invoice(order=Order(), name=name)
    with transaction.atomic():
        invoice.order.save()
        write_waiting_events("default")  # As an `emit()` between the saves does.
        invoice.save()
    return {"id": invoice.pk, "name": name}


@pytest.fixture
def order(tables):
    """An order that still holds its deleted invoice."""
    invoice = Invoice.objects.create(order=Order.objects.create(), name="acme")
    invoice.delete()
    return invoice.order


def test_deleted_object_gives_the_required_tenant_but_no_data(order, settings):
    class InvoiceSerializer(serializers.Serializer):
        name = serializers.CharField()

    class OrderSerializer(serializers.Serializer):
        invoice = InvoiceSerializer()

    settings.WEBHOOKS = {**settings.WEBHOOKS, "REQUIRE_TENANT": True}
    connect(OrderSerializer, tenant="invoice.name")
    with transaction.atomic():
        order.save()
    assert updates() == [{"invoice": None}]
    assert OutboxEntry.objects.get().tenant_id == "acme"


@pytest.mark.parametrize(
    ("argument", "value"),
    [
        ("subject", "invoice.name"),
        ("channels", lambda order: [order.invoice.name] if hasattr(order, "invoice") else []),
    ],
)
def test_unsaved_object_gives_the_other_arguments(tables, argument, value):
    connect(read_invoice, related=["invoice"], **{argument: value})
    data = save_with_new_invoice("acme")
    assert events() == [("created", data)]
    assert "acme" in getattr(OutboxEntry.objects.get(), argument)


def test_tenant_that_only_the_empty_relation_gives(tables):
    connect(read_invoice, tenant=lambda order: order.invoice.pk if hasattr(order, "invoice") else "acme")
    save_with_new_invoice("a")
    assert OutboxEntry.objects.get().tenant_id == "acme"


def test_row_that_an_unsaved_object_makes_private_is_not_sent(tables):
    connect(read_invoice, related=["invoice"], condition=lambda order: not hasattr(order, "invoice"))
    save_with_new_invoice("a")
    assert events() == []


def test_deleted_object_does_not_keep_a_row_private(order):
    connect(read_invoice, condition=lambda order: not hasattr(order, "invoice"))
    order.save()
    assert updates() == [None]


def test_unsaved_object_is_sent_beside_a_deleted_one(order):
    connect(lambda order: [read_invoice(order), order.gift.name])
    order.gift = Gift(name="unsaved")
    order.save()
    assert updates() == [[None, "unsaved"]]


def test_cached_property_does_not_keep_a_deleted_object(order, monkeypatch):
    summary = cached_property(read_invoice)
    summary.__set_name__(Order, "summary")
    monkeypatch.setattr(Order, "summary", summary, raising=False)
    connect(lambda order: order.summary)
    order.save()
    assert updates() == [None]


@pytest.mark.parametrize(
    ("related", "schema"),
    [(["invoice"], {"type": "object"}), ([], {"properties": {"id": {"type": "integer"}}})],
)
def test_strict_validation_gets_the_value_that_it_accepts(tables, settings, related, schema):
    settings.WEBHOOKS = {**settings.WEBHOOKS, "VALIDATE_EVENTS": "error"}
    event_types.event_type("created", schema={"type": "object", "properties": {"invoice": schema}})
    connect(lambda order: {"invoice": read_invoice(order)}, related=related)
    data = save_with_new_invoice("a")
    assert events() == [("created", {"invoice": data if related else None})]


def test_unsaved_object_that_is_not_json_is_sent_as_empty(tables):
    """A field with `db_default` also holds an expression until its object is saved."""
    connect(read_invoice)
    save_with_new_invoice(Value("a"))
    assert events() == [("created", None)]


def test_deleted_object_is_sent_if_the_empty_relation_is_not_json(order):
    connect(lambda order: {"limit": 5 if hasattr(order, "invoice") else object()})
    order.save()
    assert updates() == [{"limit": 5}]


@pytest.mark.parametrize("has_invoice", [False, True])
def test_database_error_is_raised(order, has_invoice):
    def serialize(row):
        if hasattr(row, "invoice") == has_invoice:
            with connection.cursor() as cursor:
                cursor.execute("SELECT 1 FROM missing_table")

    connect(serialize)
    with pytest.raises(DatabaseError, match="missing_table"):
        order.save()


def test_serializer_that_always_fails_raises_its_first_error(order):
    connect(lambda order: int(order.invoice.name))
    with pytest.raises(ValueError, match="acme"):
        order.save()
