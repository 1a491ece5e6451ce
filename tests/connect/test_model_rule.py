"""The serializer sees the stored row, and the attributes that the project set on the instance."""

from contextlib import nullcontext
from decimal import Decimal
from functools import cached_property

import pytest
from django.core.files.base import ContentFile
from django.db import connection, router, transaction
from django.db.models.signals import post_init, post_save
from django.test.utils import CaptureQueriesContext
from django.utils.functional import SimpleLazyObject

from tests.support.connect.model_events import connect, events, names, tags, updates
from tests.support.connect.models import (
    Coupon,
    Invoice,
    Line,
    Order,
    Page,
    Payment,
    Revision,
    RushOrder,
    Scan,
    Tag,
    Tracker,
)
from webhooks_app import suppress_model_events
from webhooks_app.models import OutboxEntry

__all__ = ["tags"]

blocks = pytest.mark.parametrize("block", [nullcontext, transaction.atomic])


def tenants():
    return list(OutboxEntry.objects.order_by("id").values_list("tenant_id", flat=True))


def do_nothing(**_):
    pass


def write_to_another_table(**_):
    Tag.objects.create()


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("related", [[], ["sections"]])
@pytest.mark.parametrize("draft", [["draft"], []])
def test_rows_that_a_package_keeps_in_memory_are_sent_only_once_stored(tables, block, related, draft):
    connect(lambda page: page.texts, Page, related=related, condition=lambda page: page.is_live)
    with block():
        page = Page.objects.create(texts=["a", "b"])
    page.texts = draft
    with block():
        page.save(update_fields=["name"])
    with block():
        page.delete()
    assert events() == [("created", ["a", "b"]), ("updated", ["a", "b"]), ("deleted", ["a", "b"])]


@blocks
def test_rows_that_an_overridden_save_adds_are_included(tables, block):
    connect(lambda page: page.texts, Page)
    with block():
        Page.objects.create(name="with defaults")
    assert events() == [("created", ["default"])]


@blocks
def test_private_collections_of_related_rows_are_copied(tags, block):
    connect(lambda order: [[line.name for line in order._lines], len(order._before["tags"])])
    order = Order()
    order._lines = [Line(order=order, name="a")]
    order._before = {"tags": tags}
    with block():
        order.save()
        Line.objects.bulk_create(order._lines)
    assert events() == [("created", [["a"], 2])]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("related", [[], ["sections"]])
def test_change_of_only_a_row_in_memory_is_a_change(tables, block, related):
    page = Page.objects.create(texts=["a"])
    connect(
        lambda page: {"texts": page.texts}, Page, related=related, only_if_changed=True, include_previous=True
    )
    for _ in range(2):
        page.texts = ["b"]
        with block():
            page.save()
    assert updates() == [{"texts": ["b"], "_previous": {"texts": ["a"]}}]


def test_attribute_that_already_has_the_new_value_hides_no_change(tables):
    order = Order.objects.create(name="a")
    connect(
        lambda order: {"name": getattr(order, "typed_name", order.name)},
        only_if_changed=True,
        include_previous=True,
    )
    order.name = order.typed_name = "b"
    order.save()
    assert updates() == [{"name": "b", "_previous": {"name": "a"}}]


@pytest.mark.parametrize("read", [lambda order: order.editor, lambda order: getattr(order, "editor", None)])
def test_attribute_alone_is_not_a_change(tables, read):
    order = Order.objects.create()
    connect(lambda row: {"total": row.total, "by": read(row)}, only_if_changed=True, include_previous=True)
    order.editor = "import"
    order.save()
    order.total = 1
    order.save()
    assert updates() == [{"total": 1, "by": "import", "_previous": {"total": 0}}]


@pytest.mark.parametrize("update_fields", [None, ["name"]])
def test_private_attributes_are_copied(tables, update_fields):
    order = Order.objects.create()
    line = order.lines.create(name="a")
    connect(lambda order: [order._editor, order._added[0].name, order._changes])
    order._editor = "import"
    order._added = [line]
    order._changes = {"tags": ["added"]}
    order.save(update_fields=update_fields)
    assert updates() == [["import", "a", {"tags": ["added"]}]]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("receiver", [None, do_nothing, write_to_another_table])
def test_tracker_shows_the_changes_of_the_save(tags, listen, block, receiver):
    def reset(instance, **_):
        instance.tracker.reset()
        instance.changed.clear()

    order = Order.objects.create(name="a")
    connect(lambda order: [order.tracker.list_changes(), order.changed, names("tags")(order)])
    for function in filter(None, [reset, receiver]):
        listen(post_save, Order, function, last=True)
    order.tracker = Tracker(order)
    order.changed = ["name"]
    order.name = "b"
    with transaction.atomic(), block():
        order.save()
        order.tags.add(tags[0])
    assert updates() == [[{"name": "a"}, ["name"], "a"]]


def test_receiver_costs_nothing_in_a_transaction(tables, listen):
    calls = []
    connect(lambda order: calls.append(order.name))
    with CaptureQueriesContext(connection) as without, transaction.atomic():
        Order.objects.create(name="a")
    listen(post_save, Order, do_nothing)
    with CaptureQueriesContext(connection) as with_receiver, transaction.atomic():
        Order.objects.create(name="b")
    assert calls == ["a", "b"]
    assert len(with_receiver) == len(without)


@blocks
@pytest.mark.parametrize("only_if_changed", [False, True])
def test_later_receiver_that_clears_a_cache(tables, listen, block, only_if_changed):
    order = Order.objects.create(name="a")
    cache = {order.pk: "a"}
    connect(lambda order: cache.setdefault(order.pk, order.name), only_if_changed=only_if_changed)
    listen(post_save, Order, lambda **_: cache.clear(), last=True)
    order.name = "b"
    with block():
        order.save()
    is_corrected = block is nullcontext and not only_if_changed
    assert updates() == (["a", "b"] if is_corrected else ["b"])


@pytest.fixture
def incrementing_trigger(tables):
    increment = "UPDATE connect_order SET total = total + 1 WHERE id = NEW.id"
    trigger = "CREATE TRIGGER increment AFTER UPDATE OF name ON connect_order FOR EACH ROW"
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            cursor.execute(
                "CREATE OR REPLACE FUNCTION pg_temp.increment() RETURNS trigger LANGUAGE plpgsql "
                f"AS 'BEGIN {increment}; RETURN NULL; END'"
            )
            cursor.execute(f"{trigger} EXECUTE FUNCTION pg_temp.increment()")
        else:
            cursor.execute(f"{trigger} BEGIN {increment}; END")
    yield
    with connection.cursor() as cursor:
        table = " ON connect_order" if connection.vendor == "postgresql" else ""
        cursor.execute(f"DROP TRIGGER increment{table}")


def test_column_that_a_trigger_sets(incrementing_trigger):
    order = Order.objects.create()
    connect(lambda order: order.total)
    order.save()
    order.save(update_fields=["name"])
    assert updates() == [1, 2]


@pytest.mark.parametrize("total", [5, "5"])
def test_related_object_has_stored_values_and_its_attributes(tables, total):
    coupon = Coupon.objects.create(name="old")
    Coupon.objects.update(name="new")
    connect(lambda order: [order.coupon.name, order.coupon.editor], tenant="coupon.name")
    coupon.editor = "import"
    Order.objects.create(coupon=coupon, total=total)
    assert events() == [("created", ["new", "import"])]
    assert tenants() == ["new"]


def test_lazy_related_object(tables):
    coupon = Coupon.objects.create(name="a")
    coupon.editor = "import"
    connect(lambda order: order.coupon.editor)
    Order.objects.create(coupon=SimpleLazyObject(lambda: coupon)).delete()
    assert events() == [("created", "import"), ("deleted", "import")]


@pytest.mark.parametrize("total", [5, "5"])
@pytest.mark.parametrize(
    ("read", "expected"),
    [(lambda order: getattr(order, "loaded_name", None), None), (lambda order: order.loaded_name, "a")],
)
def test_attribute_of_loaded_instances_is_present_only_if_required(tables, listen, total, read, expected):
    listen(
        post_init,
        Order,
        lambda instance, **_: instance.pk and setattr(instance, "loaded_name", instance.name),
    )
    connect(read)
    Order.objects.create(name="a", total=total)
    assert events() == [("created", expected)]


def test_attributes_are_copied_through_several_relations(tables):
    order = Order.objects.create(coupon=Coupon.objects.create())
    connect(lambda invoice: invoice.order.coupon.editor, Invoice)
    order.coupon.editor = "import"
    Invoice.objects.create(order=order)
    assert events() == [("created", "import")]


@pytest.mark.parametrize("amount", [Decimal("5.00"), 5])
def test_serializer_cannot_change_the_saved_instance(tables, amount):
    connect(lambda payment: setattr(payment, "name", "changed"), Payment)
    assert Payment.objects.create(name="a", amount=amount).name == "a"


class ReplicaRouter:
    """Reads from the replica fail, because it does not exist."""

    def db_for_read(self, model, **hints):
        return "replica"


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}, {"condition": lambda row: row.coupon}])
def test_relations_are_read_from_the_written_database(tables, options):
    def serialize(order):
        assert Line.objects.filter(order=order).count() == order.lines.count()
        return names("lines")(order)

    connect(serialize, related=["lines"], tenant="coupon.name", **options)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(router, "routers", [*router.routers, ReplicaRouter()])
        with transaction.atomic():
            order = Order.objects.create(coupon_id=Coupon.objects.create(name="acme").pk)
            line = order.lines.create(name="a")
        order.lines.create(name="b")
        line.delete()
        order.delete()
    assert events() == [("created", "a"), ("updated", "ab"), ("updated", "b"), ("deleted", "b")]
    assert set(tenants()) == {"acme"}


def test_model_of_another_database_is_still_read_there(tables):
    connect(lambda _: Coupon.objects.all().db, Tag)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Coupon._meta, "managed", False)
        patch.setattr(Coupon._meta, "db_table", "table_in_the_warehouse")
        patch.setattr(router, "routers", [*router.routers, ReplicaRouter()])
        Tag.objects.create()
    assert events() == [("created", "replica")]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("details", [{"using": "default"}, {}])
def test_post_save_signal_from_the_project(tables, block, details):
    connect(lambda order: order.name)
    with block():
        with suppress_model_events():
            (order,) = Order.objects.bulk_create([Order(name="a")])
        post_save.send(Order, instance=order, created=True, **details)
    with block():
        with suppress_model_events():
            Order.objects.update(name="b")
        post_save.send(Order, instance=order, created=False, **details)
        post_save.send(Order, instance=order, created=False, raw=True, **details)
    assert events() == [("created", "a"), ("updated", "b")]


def test_post_save_signal_for_a_row_that_is_not_stored_is_logged(tables, caplog):
    connect(lambda order: order.name)
    post_save.send(Order, instance=Order(), created=True, using="default")
    assert events() == []
    assert "connect.Order" in caplog.text


def test_deletion_after_the_file_has_gone(tables, settings, tmp_path):
    settings.MEDIA_ROOT = tmp_path
    scan = Scan.objects.create(name="stored", file=ContentFile(b"abc", "a.txt"))
    connect(lambda scan: [scan.name, scan.file.size if scan.file else None], Scan)
    scan.file.delete(save=False)
    scan.name = "unsaved"
    scan.delete()
    assert events() == [("deleted", ["stored", None])]


def test_deletion_after_the_source_of_a_cached_property_has_gone(tables, monkeypatch):
    first_line = cached_property(lambda order: order.lines.get().name)
    first_line.__set_name__(Order, "first_line")
    monkeypatch.setattr(Order, "first_line", first_line, raising=False)
    order = Order.objects.create()
    order.lines.create(name="a")
    connect(lambda order: order.first_line)
    assert order.first_line == "a"
    order.lines.all().delete()
    order.delete()
    assert events() == [("deleted", "a")]


@pytest.mark.parametrize(("tenant", "expected"), [("coupon.name", "acme"), ("coupon_id", "7")])
@pytest.mark.parametrize("same_object", [False, True])
def test_deletion_after_the_tenant_relation_has_gone(tables, tenant, expected, same_object):
    order = Order.objects.create(name="stored", coupon=Coupon.objects.create(pk=7, name="acme"))
    connect(lambda order: order.name, tenant=tenant)
    (order.coupon if same_object else Coupon.objects.get()).delete()
    order.name = "unsaved"
    order.delete()
    assert events() == [("deleted", "stored"), ("created", "stored"), ("deleted", "stored")]
    assert tenants() == [expected, None, expected]  # The first deletion has moved the row.


@pytest.mark.parametrize(("new_tenant", "old_is_deleted"), [("other", False), ("other", True), (None, False)])
def test_deletion_of_a_stale_instance_goes_to_the_current_tenant(tables, new_tenant, old_is_deleted):
    order = Order.objects.create(coupon=Coupon.objects.create(name="acme"))
    Order.objects.update(coupon=new_tenant and Coupon.objects.create(name=new_tenant))
    if old_is_deleted:
        Coupon.objects.filter(name="acme").delete()
    connect(lambda order: order.name, tenant="coupon.name")
    order.delete()
    assert tenants() == [new_tenant]


@pytest.mark.slow
def test_long_chain_of_loaded_objects_costs_no_more_than_a_short_one(tables):
    revision = None
    for _ in range(1_200):
        revision = Revision.objects.create(previous=revision)
        revision.editor = "import"
    connect(lambda revision: revision.previous.previous.editor, Revision)
    with CaptureQueriesContext(connection) as queries:
        Revision.objects.create(previous=revision).delete()
    assert events() == [("created", "import"), ("deleted", "import")]
    assert len(queries) < 40


@pytest.mark.parametrize("pk", [7, "7"])
def test_spelling_of_a_related_key_changes_nothing(tables, pk):
    Order.objects.create(pk=7)
    order = Order(pk=pk, coupon=Coupon.objects.create(name="acme"))
    order.save()
    order.editor = "import"
    connect(lambda invoice: invoice.order.editor, Invoice, tenant="order.coupon.name")
    invoice = Invoice.objects.create(order=order)
    order.coupon.delete()
    invoice.delete()
    assert (events(), tenants()) == ([("created", "import"), ("deleted", "import")], ["acme", "acme"])


def test_relation_that_a_new_instance_reads_comes_from_the_written_database(tables, listen):
    coupon = Coupon.objects.create()
    listen(post_init, Order, lambda instance, **_: setattr(instance, "old_coupon", instance.coupon))
    connect(lambda order: order.name)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(router, "routers", [*router.routers, ReplicaRouter()])
        Order.objects.create(name="a", coupon=coupon)
    assert events() == [("created", "a")]


@pytest.mark.parametrize("argument", ["model", "instance", "save"])
def test_overridden_save_keeps_its_arguments(tables, argument):
    connect(lambda revision: revision.name, Revision)
    Revision().save(**{argument: "a"})
    assert events() == [("created", argument)]


@pytest.mark.slow
@blocks
@pytest.mark.parametrize("last", [False, True])
def test_post_save_signal_that_a_receiver_forwards_is_the_same_save(tables, listen, block, last):
    def forward(instance, created, **_):
        post_save.send(Order, instance=instance, created=created, using="default")

    connect(lambda order: order.name)
    listen(post_save, RushOrder, forward, last=last)
    with block():
        order = RushOrder.objects.create(name="a")
    order.name = "unsaved"
    with block():
        order.save(update_fields=["total"])
    assert events() == [("created", "a"), ("updated", "a")]


@blocks
def test_tracker_in_the_model_state_shows_the_changes_of_the_save(tables, block):
    order = Order.objects.create(name="a")
    connect(lambda order: order._state.tracker.list_changes())
    order._state.tracker = Tracker(order)
    order.name = "b"
    with block():
        order.save()
        order._state.tracker.reset()
    assert updates() == [{"name": "a"}]


def test_post_save_signal_without_an_instance_emits_nothing(tables):
    connect(lambda order: order.name)
    post_save.send(Order, instance=None, created=False)
    assert events() == []
