"""What a connected order with many lines adds to the project's own writes."""

import random
import sys
import threading
from contextlib import suppress
from itertools import takewhile

import pytest
from django.db import connection, transaction
from django.db.models import F
from django.db.models.signals import post_delete, post_save
from django.test.utils import CaptureQueriesContext
from rest_framework import serializers

from tests.support.connect.model_events import connect, count_queries, events
from tests.support.connect.models import Box, Item, Label, Line, Option, Order, Part, Seal, Tag
from tests.support.pipeline.driving import in_threads
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit, suppress_model_events

sizes = pytest.mark.parametrize("size", [1, 40, pytest.param(500, marks=pytest.mark.slow)])


class LineSerializer(serializers.ModelSerializer):
    class Meta:
        model = Line
        fields = ("id", "name")


class OrderSerializer(serializers.ModelSerializer):
    lines = LineSerializer(many=True)

    class Meta:
        model = Order
        fields = ("id", "name", "total", "tags", "lines")


def connect_shop(**options):
    connect(OrderSerializer, related=["lines"], tenant=lambda _: "acme", owner=lambda order: order, **options)


def prepare_order(size):
    """Return an order and its lines, without an event."""
    with suppress_model_events():
        order = Order.objects.create()
        return order, Line.objects.bulk_create(Line(order=order) for _ in range(size))


def count_additional_queries(operation, size, **options):
    def count():
        order, lines = prepare_order(size)
        return count_queries(transaction.atomic(lambda: operation(order, lines)))

    unconnected = count()
    connect_shop(**options)
    return count() - unconnected


def create_order(_, lines):
    order = Order.objects.create()
    for _ in lines:
        order.lines.create()


def create_order_with_totals(_, lines):
    order = Order.objects.create()
    for _ in lines:
        order.lines.create()
        order.total += 1
        order.save()


def save_lines(_, lines):
    for line in lines:
        line.name = "saved"
        line.save()


def save_names(_, lines):
    for line in lines:
        line.save(update_fields=["name"])


def delete_each_line(_, lines):
    for line in lines:
        line.delete()


def delete_lines(order, _):
    order.lines.all().delete()


def list_line_counts():
    return [(event_type, len(data["lines"])) for event_type, data in events()]


@sizes
@pytest.mark.parametrize("operation", [create_order, create_order_with_totals])
def test_creating_an_order_takes_a_fixed_number_of_queries(tables, operation, size):
    assert count_additional_queries(operation, size) <= 6
    assert list_line_counts() == [("created", size)]


@sizes
@pytest.mark.parametrize("operation", [save_lines, save_names, delete_each_line])
def test_changing_a_line_takes_one_query(tables, operation, size):
    assert count_additional_queries(operation, size) <= size + 15
    assert list_line_counts() == [("updated", size if operation in (save_lines, save_names) else 0)]


@sizes
def test_deleting_the_lines_takes_a_fixed_number_of_queries(tables, size):
    assert count_additional_queries(delete_lines, size) <= 15
    assert list_line_counts() == [("updated", 0)]


@pytest.mark.parametrize("delete", [Order.delete, lambda _: Order.objects.all().delete()], ids=["row", "all"])
@sizes
def test_deleting_an_order_takes_no_query_for_each_line_or_option(tables, delete, size):
    def count():
        order, lines = prepare_order(size)
        with suppress_model_events():
            Option.objects.bulk_create(Option(line=line) for line in lines)
        return count_queries(lambda: delete(order))

    unconnected = count()
    connect(OrderSerializer, related=["lines__option_set"])
    assert count() - unconnected <= 20
    assert list_line_counts() == [("deleted", size)]


def test_new_rows_with_generated_keys_and_links_need_no_lookup(tables):
    tag = Tag.objects.create()
    connect(lambda order: [order.part_set.count(), order.labels.count()], related=["part_set"])

    @transaction.atomic
    def create():
        order = Order.objects.create()
        for _ in range(10):
            Part(order=order).save()
            Label.objects.create(order=order, tag=tag)

    assert count_queries(create) == 21 + 4
    assert events() == [("created", [10, 10])]


def test_key_that_the_database_generates_is_not_looked_up(tables):
    """A condition with a function such as `gen_random_uuid()` would read the whole table."""
    box = Box.objects.create(code="a")
    connect(lambda row: row.seal_set.count(), Box, related=["seal_set"])
    with CaptureQueriesContext(connection) as queries:
        Seal(box=box).save()
    before_insert = takewhile(lambda sql: not sql.startswith("INSERT"), (query["sql"] for query in queries))
    assert [sql for sql in before_insert if Seal._meta.db_table in sql] == []
    assert events() == [("updated", 1)]


def test_explicit_event_for_each_line_does_not_serialize_the_order_each_time(tables):
    calls = []
    order, lines = prepare_order(20)
    connect(lambda order: calls.append(1) or order.lines.filter(name="saved").count(), related=["lines"])
    with transaction.atomic():
        for line in lines:
            save_lines(order, [line])
            emit("line.saved", {})
    assert events() == [("updated", 20), *[("line.saved", {})] * 20]
    assert len(calls) == 2


def test_deferred_block_serializes_a_saved_row_with_changed_relations_once(tables):
    calls = []
    connect(lambda order: calls.append(order.pk), related=["lines"])
    with transaction.atomic():
        order = Order.objects.create()
        order.lines.create()
        order.tags.add(Tag.objects.create())
    assert calls == [order.pk]


def test_deletion_shows_what_a_receiver_writes_after_each_line(tables, listen):
    def subtract(instance, **_):
        Order.objects.filter(pk=instance.order_id).update(total=F("total") - 1)

    order, _ = prepare_order(3)
    connect(lambda order: order.total, related=["lines"])
    listen(post_delete, Line, subtract)
    order.lines.all().delete()
    assert events() == [("updated", -3)]


def test_each_deletion_and_each_model_of_a_cascade_is_shown(tables):
    order, lines = prepare_order(4)
    Option.objects.bulk_create(Option(line=line) for line in lines)
    connect(lambda order: [order.lines.count(), Option.objects.count()], related=["lines__option_set"])
    with transaction.atomic():
        Line.objects.filter(pk__in=[lines[0].pk, lines[1].pk]).delete()
    order.lines.all().delete()
    assert events() == [("updated", [2, 2]), ("updated", [0, 0])]


def move_by_expression(line, target, listen):
    line.order_id = F("order_id") + (target.pk - line.order_id)
    line.save()


def move_by_text(line, target, listen):
    line.order_id = str(target.pk)
    line.save()


def move_in_a_receiver(line, target, listen):
    listen(post_save, Line, lambda **_: Line.objects.update(order=target))
    with transaction.atomic():
        line.save()


def move_a_stale_instance(line, target, listen):
    stale = Line.objects.get()
    stale.order = target
    stale.save(update_fields=["order_id"])


@pytest.mark.parametrize(
    "move", [move_by_expression, move_by_text, move_in_a_receiver, move_a_stale_instance]
)
def test_moved_line_updates_both_orders(tables, listen, move):
    connect(lambda order: [order.pk, order.lines.count()], related=["lines"])
    source, (line,) = prepare_order(1)
    target, _ = prepare_order(0)
    move(line, target, listen)
    assert events() == [("updated", [source.pk, 0]), ("updated", [target.pk, 1])]


@pytest.mark.parametrize("options", [{}, {"only_if_changed": True}])
def test_number_that_is_assigned_to_a_text_key(tables, options):
    item = Item.objects.create(box=Box.objects.create(code="1"))
    connect(lambda box: [box.code, box.item_set.count()], Box, related=["item_set"], **options)
    with transaction.atomic():
        item.box = Box.objects.create(code=2)
        item.save()
    assert events() == [("created", ["2", 1]), ("updated", ["1", 0])]


def test_text_key_is_not_read_in_vain(tables):
    item = Item.objects.create(box=Box.objects.create(code="1"))
    connect(str, Box, related=["item_set"], events={"created": "created"})
    assert count_queries(transaction.atomic(item.save)) == 1 + 2


def test_work_for_an_explicit_event_does_not_grow_with_the_earlier_lines(tables):
    def count_calls():
        calls = []
        sys.setprofile(lambda *_: calls.append(1))
        try:
            emit("line.saved", {})
        finally:
            sys.setprofile(None)
        return len(calls)

    connect(lambda order: order.pk, related=["lines"])
    counts = []
    with transaction.atomic():
        order = Order.objects.create()
        for _ in range(100):
            order.lines.create()
            counts.append(count_calls())
    assert min(counts[-10:]) <= min(counts[10:20])


def test_key_that_is_not_written_updates_only_the_stored_order(tables):
    connect(lambda order: order.pk, related=["lines"])
    source, (line,) = prepare_order(1)
    line.order, _ = prepare_order(0)
    line.save(update_fields=["name"])
    assert events() == [("updated", source.pk)]


@pytest.mark.pg
def test_deferred_blocks_lock_orders_in_a_fixed_order_and_keep_the_order_of_events(tables):
    """The serializer is slow enough for each block to lock its first order before the other needs it."""
    orders = [prepare_order(2) for _ in range(2)]
    have_saved = threading.Barrier(2, timeout=TIMEOUT_SECONDS)

    def serialize(order):
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_sleep(0.1)")
        return [threading.current_thread().name, order.pk]

    def save(name, lines):
        threading.current_thread().name = name
        with transaction.atomic():
            save_lines(None, lines)
            have_saved.wait()

    connect(serialize, related=["lines"])
    (first, first_lines), (second, second_lines) = orders
    in_threads(
        lambda: save("a", [first_lines[0], second_lines[0]]),
        lambda: save("b", [second_lines[1], first_lines[1]]),
    )
    for name, expected in [("a", [first.pk, second.pk]), ("b", [second.pk, first.pk])]:
        assert [pk for _, (thread, pk) in events() if thread == name] == expected


@pytest.mark.pg
@pytest.mark.slow
def test_transactions_that_lock_their_lines_in_order_never_deadlock(tables):
    connect_shop()
    keys = [line.pk for _ in range(20) for line in prepare_order(10)[1]]
    random.Random(0).shuffle(keys)
    for index, key in enumerate(keys):  # The order of the lines says nothing about that of their orders.
        Line.objects.filter(pk=key).update(order_id=Order.objects.order_by("pk")[index % 20].pk)

    def work(seed):
        sample = random.Random(seed).sample
        for number in range(75):
            with transaction.atomic():
                for line in Line.objects.filter(pk__in=sample(keys, 3)).order_by("pk").select_for_update():
                    line.name = f"{seed}-{number}"
                    line.save()

    in_threads(*(lambda seed=seed: work(seed) for seed in range(4)))
    mirror = {data["id"]: {line["id"]: line["name"] for line in data["lines"]} for _, data in events()}
    assert mirror == {order.pk: dict(order.lines.values_list("id", "name")) for order in Order.objects.all()}


def test_savepoints_add_no_callbacks(tables):
    """Django visits every callback at each rollback, so more would make an import quadratic."""
    connect(lambda order: order.name)
    with transaction.atomic():
        for number in range(30):
            with suppress(KeyError), transaction.atomic():
                Order.objects.create(name=str(number))
                if number % 3 == 0:
                    raise KeyError
        assert len(connection.run_on_commit) == 1
    assert events() == [("created", str(number)) for number in range(30) if number % 3]
