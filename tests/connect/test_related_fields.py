"""A path in `related` that ends at a field counts only the saves that can change the data."""

import logging
import threading

import pytest
from django.contrib.auth.models import Permission
from django.contrib.contenttypes.models import ContentType
from django.db import connection, transaction
from django.db.models import F, Value
from django.db.models.functions import Concat
from django.db.models.signals import post_save, pre_save

from tests.support.connect.model_events import connect, count_queries, events, names, updates
from tests.support.connect.models import Coupon, Invoice, Line, Option, Order, Tag
from tests.support.pipeline.driving import in_threads
from tests.support.pipeline.fixtures import until
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.exceptions import ConfigurationError

__all__ = ["until"]

PREVIOUS = {"only_if_changed": True, "include_previous": True}
options = pytest.mark.parametrize(
    "options", [{}, PREVIOUS, {"condition": lambda _: True}], ids=["plain", "changes", "condition"]
)


@pytest.fixture
def coupon(tables):
    """A coupon that three orders share."""
    coupon = Coupon.objects.create(name="old")
    Order.objects.bulk_create(Order(coupon=coupon) for _ in range(3))
    return coupon


def connect_orders(*related, **options):
    connect(lambda order: {"name": order.coupon.name}, related=related or ["coupon__name"], **options)


def save(row, update_fields=None, **values):
    vars(row).update(values)
    row.save(update_fields=update_fields)


def save_with_receiver(coupon, listen, *, sets, **values):
    listen(pre_save, Coupon, lambda instance, **_: vars(instance).update(sets), last=True)
    save(coupon, **values)


HARMLESS_SAVES = {
    "another field": lambda coupon, _: save(coupon, uses=1),
    "an expression": lambda coupon, _: save(coupon, uses=F("uses") + 1),
    "update_fields": lambda coupon, _: save(coupon, ["uses"], name="not written"),
    "the same value": lambda coupon, _: save(coupon, ["name"], name="old"),
    "a receiver": lambda coupon, listen: save_with_receiver(coupon, listen, sets={"name": "old"}, name="new"),
    "a new instance": lambda coupon, _: Coupon(pk=coupon.pk, name="old").save(),
}
RENAMING_SAVES = {
    "the field": lambda coupon, _: save(coupon, name="new"),
    "an expression": lambda coupon, _: save(coupon, name=Concat(Value("ne"), Value("w"))),
    "update_fields": lambda coupon, _: save(coupon, ["name"], name="new"),
    "a receiver": lambda coupon, listen: save_with_receiver(coupon, listen, sets={"name": "new"}),
    "a new instance": lambda coupon, _: Coupon(pk=coupon.pk, name="new").save(),
    "deferred fields": lambda *_: save(Coupon.objects.only("name").get(), name="new"),
}


@options
@pytest.mark.parametrize("write", HARMLESS_SAVES)
def test_save_that_changes_no_named_value_takes_two_queries(coupon, listen, options, write):
    connect_orders(**options)
    assert count_queries(lambda: HARMLESS_SAVES[write](coupon, listen)) == 1 + 2
    assert events() == []


@pytest.mark.parametrize("write", RENAMING_SAVES)
@pytest.mark.parametrize(
    ("options", "event"),
    [
        ({}, ("updated", {"name": "new"})),
        (PREVIOUS, ("updated", {"name": "new", "_previous": {"name": "old"}})),
        ({"condition": lambda order: order.coupon.name == "old"}, ("deleted", {"name": "old"})),
        ({"condition": lambda order: order.coupon.name == "new"}, ("created", {"name": "new"})),
    ],
    ids=["plain", "changes", "leaves", "joins"],
)
def test_save_that_changes_a_named_value_updates_every_row(coupon, listen, options, event, write):
    connect_orders(**options)
    RENAMING_SAVES[write](coupon, listen)
    assert events() == [event] * 3


@options
def test_another_spelling_of_the_stored_value_takes_two_queries(coupon, options):
    connect_orders("coupon__uses", **options)
    assert count_queries(lambda: save(coupon, uses="0")) == 1 + 2


def test_value_that_a_receiver_stores_after_the_write(coupon, listen):
    connect_orders()
    listen(post_save, Coupon, lambda **_: Coupon.objects.update(name="new"), last=True)
    coupon.save()
    assert updates() == [{"name": "new"}] * 3


def test_value_that_a_field_sets(coupon):
    Coupon.objects.update(used_at="2001-06-01T00:00Z")
    connect(lambda order: {"at": order.coupon.used_at.year}, related=["coupon__used_at"], **PREVIOUS)
    coupon.refresh_from_db()
    coupon.save()
    assert [data["_previous"] for data in updates()] == [{"at": 2001}] * 3


def test_json_value_that_python_considers_equal(coupon):
    Coupon.objects.update(details={"a": 1})
    connect(lambda order: order.coupon.details, related=["coupon__details"])
    save(coupon, details={"a": 1})
    save(coupon, details={"a": True})
    assert [repr(data) for data in updates()] == ["{'a': True}"] * 3


@pytest.mark.parametrize(
    ("related", "counts"),
    [
        (["coupon__name", "coupon__uses"], [3, 3, 0]),
        (["coupon__name", "coupon"], [3, 3, 3]),
        (["coupon", "coupon__name"], [3, 3, 3]),
        (["coupon__name", "coupon__order_set"], [3, 3, 3]),
        (["coupon__id"], [0, 0, 0]),
    ],
)
def test_several_paths_to_one_relation(coupon, related, counts):
    connect_orders(*related)
    observed = []
    for values in [{"name": "new"}, {"uses": 1}, {}]:
        count = len(events())
        save(coupon, **values)
        observed.append(len(events()) - count)
    assert observed == counts


def test_many_to_many_relation(tables):
    order = Order.objects.create()
    connect(names("tags"), related=["tags__name"])
    tag = Tag.objects.create(name="a")
    order.tags.add(tag)
    tag.save()
    save(tag, name="b")
    order.tags.remove(tag)
    save(tag, name="c")
    tag.orders.add(order)
    tag.delete()
    assert updates() == ["a", "b", "", "c", ""]


@options
@pytest.mark.parametrize("in_receiver", [False, True])
def test_child_that_joins_or_leaves(tables, listen, options, in_receiver):
    first, second = Order.objects.bulk_create([Order(name="first"), Order(name="second")])
    connect(lambda order: [order.name, names("lines")(order)], related=["lines__name"], **options)
    line = first.lines.create(name="a")
    line.save()
    if in_receiver:
        listen(post_save, Line, lambda **_: Line.objects.update(order=second))
        line.save()
    else:
        save(line, order_id=second.pk)
    line.delete()
    assert updates() == [["first", "a"], ["first", ""], ["second", "a"], ["second", ""]]


@options
def test_shared_row_on_the_way_counts_only_if_it_changes_the_path(coupon, options):
    order = Order.objects.first()
    Line.objects.create(order=order)
    connect(lambda line: line.order.coupon.name, Line, related=["order__coupon__name"], **options)
    assert count_queries(lambda: save(order, total=5)) == 1 + 2
    save(order, coupon_id=Coupon.objects.create(name="other").pk)
    save(coupon, name="no longer used")
    save(order.coupon, name="renamed")
    assert updates() == ["other", "renamed"]


@pytest.mark.parametrize(("related", "count"), [([], 1), (["lines__id"], 0)])
def test_child_on_the_way_counts_unless_its_fields_are_named(tables, related, count):
    line = Order.objects.create().lines.create()
    connect(names("lines"), related=["lines__option_set__name", *related])
    save(line, name="a")
    assert len(events()) == count


def test_grandchild_that_moves(tables):
    lines = [Order.objects.create(name=name).lines.create() for name in "ab"]
    option = Option.objects.create(line=lines[0])
    connect(lambda order: order.name, related=["lines__option_set__name"])
    option.save()
    save(option, line_id=lines[1].pk)
    assert updates() == ["a", "b"]


def test_reverse_one_to_one_relation(tables):
    order = Order.objects.create()
    connect(
        lambda order: order.invoice.name if hasattr(order, "invoice") else None, related=["invoice__name"]
    )
    invoice = Invoice.objects.create(order=order, name="a")
    invoice.save()
    invoice.delete()
    assert updates() == ["a", None]


def test_foreign_key_as_a_value(coupon):
    order = Order.objects.first()
    Line.objects.create(order=order)
    connect(lambda line: line.order.coupon_id, Line, related=["order__coupon_id"])
    save(coupon, name="new")
    save(order, total=5)
    save(order, coupon_id=None)
    assert updates() == [None]


@pytest.mark.pg
@pytest.mark.slow
@options
def test_save_that_waits_for_a_concurrent_one_compares_with_its_value(coupon, until, options):
    connect_orders(**options)
    has_renamed = threading.Event()

    def is_blocking():
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
            return cursor.fetchone()

    @transaction.atomic
    def rename():
        save(Coupon.objects.get(), name="new")
        has_renamed.set()
        until(is_blocking)

    def save_old_name():
        assert has_renamed.wait(TIMEOUT_SECONDS)
        coupon.save()

    in_threads(rename, save_old_name)
    assert [data["name"] for data in updates()] == ["new"] * 3 + ["old"] * 3


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("name", "Order has no relation 'name'"),
        ("coupon__nam", "Coupon has no relation 'nam'.* one of its fields: details, id, name"),
        ("coupon__details__key", "Coupon has no relation 'details'"),
        ("coupon__", "Coupon has no relation ''"),
    ],
)
def test_invalid_path(path, message):
    with pytest.raises(ConfigurationError, match=message):
        connect_orders(path)


@pytest.mark.parametrize(
    ("path", "count", "warnings"),
    [("content_type", 100, 0), ("content_type", 101, 1), ("content_type__model", 101, 0)],
)
def test_save_that_updates_many_rows_is_logged_once(db, caplog, path, count, warnings):
    shared = ContentType.objects.create(app_label="shop", model="a")
    Permission.objects.bulk_create(
        Permission(content_type=shared, codename=number) for number in range(count)
    )
    connect(lambda permission: permission.pk, Permission, related=[path])
    with transaction.atomic():
        save(shared, model="b")
        save(shared, model="c")
    messages = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert (len(events()), len(messages)) == (count, warnings)
    for message in messages:
        assert "101 rows of auth.Permission" in message
        assert "'content_type__<field>'" in message
