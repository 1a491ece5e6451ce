"""The locks change no event of a transaction that runs alone, whatever its models look like."""

import pytest
from django.db import connection, transaction

from tests.support.connect.model_events import connect, events, update_with_sql
from webhooks_app import suppress_model_events
from webhooks_app.models import OutboxEntry, RowLock

from .models import Code, Customer, InternalOrder, Order, RemarkedTag, Reseller, ScopedOrder, Voucher, scope
from .shop import change, create_order, create_shop, load

pytestmark = pytest.mark.pg


def serialize(row):
    return row.name


def suppress_a_move(order, customer):
    with suppress_model_events():
        change(order, customer=customer)


SILENT_WRITES = {
    "suppressed creation": suppress_model_events()(lambda _, customer: create_order(customer)),
    "suppressed move": suppress_a_move,
    "excluded proxy": lambda _, customer: InternalOrder.objects.create(customer=customer),
    "raw save": lambda _, customer: Order(customer=customer).save_base(raw=True),
    "raw SQL": lambda _, customer: update_with_sql(Order, customer_id=customer.pk),
    "ignored column": lambda _, customer: Order.objects.update(customer=customer),
}


@pytest.mark.parametrize("write", SILENT_WRITES)
def test_row_that_the_same_transaction_attaches_silently_emits_nothing(tables, write):
    connect(serialize, Order, related=["customer__email"], include_proxies=False, ignore_in_bulk=["customer"])
    shop = create_shop()
    OutboxEntry.objects.all().delete()
    with transaction.atomic():
        change(shop.customers[1], email="new")
        SILENT_WRITES[write](shop.order, shop.customers[1])
    assert events() == []


def test_manager_that_needs_the_scope_of_the_write(tables):
    customer = create_shop().customers[0]
    create_order(customer)
    connect(serialize, ScopedOrder, related=["customer__email"], owner=lambda order: order)
    with transaction.atomic(), scope.set("old"):
        change(customer, email="new")
    assert events() == [("updated", "old")]


def test_keys_without_an_order(tables):
    connect(lambda voucher: str(voucher.pk), Voucher, related=["tag__name"])
    with transaction.atomic():
        for text in "ba":
            Voucher.objects.create(code=Code(text))
    assert events() == [("created", "b"), ("created", "a")]


def test_key_of_a_parent_model_is_not_taken_for_that_of_its_child(schedule):
    customer = Customer.objects.create()
    reseller = Reseller.objects.create(number=customer.pk)
    connect(lambda voucher: voucher.reseller.addresses.count(), Voucher, related=["reseller__addresses"])
    (other,) = schedule.begin(1)
    other.write(load(reseller).addresses.create)
    Voucher.objects.create(code=Code("a"), reseller=reseller)
    customer.addresses.create()
    other.commit()
    assert events() == [("created", 0), ("updated", 1)]


def test_generic_relation_of_a_proxy_on_a_longer_path(tables):
    tag = RemarkedTag.objects.create()
    Voucher.objects.create(code=Code("a"), tag=tag)
    connect(lambda voucher: voucher.tag.remarks.count(), Voucher, related=["tag__remarks"])
    tag.remarks.create().delete()
    assert events() == [("updated", 1), ("updated", 0)]


@pytest.mark.parametrize("only_if_changed", [False, True])
def test_transaction_ids_of_a_restored_database_are_not_concurrent(tables, only_if_changed):
    connect(serialize, Order, related=["customer__email"], only_if_changed=only_if_changed)
    order = create_shop().order
    with connection.cursor() as cursor:
        for model in (RowLock, OutboxEntry):
            cursor.execute(f"UPDATE {model._meta.db_table} SET transaction_id = txid_current() + 1000000")
    update_with_sql(Order, name="silent")
    Order.objects.update(code=order.pk)
    assert events() == [("created", "old")]
