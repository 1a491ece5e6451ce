"""A receiver that applies the events of `connect_model()` in order ends up with the committed rows."""

import json
import random
import threading
from collections import Counter
from contextlib import nullcontext, suppress

import pytest
from django.db import connection, transaction
from django.db.models import F
from django.db.models.signals import post_delete, post_save, pre_delete, pre_save

from tests.support.connect.model_events import connect, events
from tests.support.connect.models import Coupon, Gift, Line, Order, RushOrder, Tag
from tests.support.pipeline.driving import in_threads
from tests.support.pipeline.fixtures import until
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app import emit
from webhooks_app.models import OutboxEntry

__all__ = ["until"]


def describe(order):
    return {
        "id": order.pk,
        "total": order.total,
        "coupon": order.coupon_id,
        "lines": sorted([line.pk, line.name] for line in order.lines.all()),
        "tags": sorted([tag.pk, tag.name] for tag in order.tags.all()),
    }


def is_public(order):
    return order.total % 4 != 3


def build_mirror():
    """Apply the events like a strict receiver, which rejects any event that is out of order."""
    mirror = {}
    sequences = Counter()
    for body in OutboxEntry.objects.exclude(type="explicit").order_by("id").values_list("body", flat=True):
        event = json.loads(bytes(body))
        data = event["data"]
        key = data["id"]
        sequences[key] += 1
        assert event["sequence"] == sequences[key]
        assert (key in mirror) == (event["type"] != "created"), event
        if (previous := data.pop("_previous", None)) is not None:
            assert data | previous == mirror[key]
        mirror[key] = data
        if event["type"] == "deleted":
            del mirror[key]
    return mirror


def connect_orders(related=("lines",), **options):
    connect(describe, related=[*related, "coupon__id"], owner=lambda order: order, **options)


def read_database(condition=None):
    return {order.pk: describe(order) for order in filter(condition, Order.objects.all())}


class Rollback(Exception):
    pass


class Program:
    """Random writes. Signal receivers make further writes to the row that they are called for."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.depth = 0
        self.renames_tags = False

    def pick(self, model):
        return self.random.choice([*model.objects.order_by("pk")] or [None])

    def number(self):
        return self.random.randrange(8)

    def run(self, nesting=0):
        if nesting < 2 and self.random.random() < 0.3:
            with suppress(Rollback), transaction.atomic():
                for _ in range(self.random.randint(1, 5)):
                    self.run(nesting + 1)
                if self.random.random() < 0.3:
                    raise Rollback
        elif (order := self.pick(Order)) is None or self.random.random() < 0.2:
            self.random.choice([Order, Order, RushOrder, Gift]).objects.create(total=str(self.number()))
        else:
            self.random.choice(self.list_writes(order))()

    def list_writes(self, order):
        line = self.pick(Line)
        tag = self.pick(Tag) or Tag.objects.create()
        coupon = self.pick(Coupon) or Coupon.objects.create()
        writes = [
            order.save,
            lambda: save(order, total=self.number()),
            lambda: save(order, total=F("total") + 1),
            lambda: save(order, coupon=coupon),
            lambda: order.lines.create(name=str(self.number())),
            lambda: order.lines.create(name=str(self.number())),
            lambda: order.tags.add(tag),
            lambda: order.tags.set([tag]),
            lambda: tag.orders.add(order),
            tag.orders.clear,
            tag.delete,
            transaction.atomic(lambda: emit("explicit", {})),
            coupon.delete,
            order.delete,
            Order.objects.filter(total=self.number()).delete,
            lambda: Order.objects.filter(pk__gte=order.pk).update(total=self.number()),
        ]
        if self.renames_tags:
            writes.append(lambda: save(tag, name=str(self.number() % 2)))
        if line:
            writes += [line.delete, lambda: save(line, order=order), lambda: save(line, name="edited")]
        return writes

    def receive(self, signal, instance, **_):
        if self.depth >= 2 or self.random.random() < 0.7:
            return
        is_order = isinstance(instance, Order)
        order = Order.objects.filter(pk=instance.pk if is_order else instance.order_id).first()
        if order is None:
            return
        writes = [lambda: save(order, total=self.number()), lambda: emit("explicit", {})]
        if signal is post_save and self.depth == 0:  # A row that is being deleted can get no new children.
            writes += [
                lambda: order.lines.create(name="nested"),
                lambda: order.tags.add(Tag.objects.create()),
            ]
        if signal is post_save and is_order:
            writes += [
                lambda: save(instance, total=self.number(), fields=["total"]),
                lambda: Order.objects.filter(pk=order.pk).update(total=self.number()),
                lambda: setattr(instance, "total", 99),
            ]
        if self.depth == 0 and signal in (post_save, post_delete):
            writes.append(order.delete)
        self.depth += 1
        try:
            is_rolled_back = self.random.random() < 0.25
            with suppress(Rollback), transaction.atomic() if is_rolled_back else nullcontext():
                self.random.choice(writes)()
                if is_rolled_back:
                    raise Rollback
        finally:
            self.depth -= 1

    def receive_late(self, signal, instance, **details):
        self.receive(signal, instance, **details)


def save(row, fields=None, **values):
    for name, value in values.items():
        setattr(row, name, value)
    row.save(update_fields=fields)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    "options",
    [{}, {"only_if_changed": True, "include_previous": True}, {"condition": is_public}],
    ids=["plain", "changes", "condition"],
)
@pytest.mark.parametrize("related", [["lines"], ["lines__name", "tags__name"]], ids=["rows", "fields"])
def test_random_programs(tables, listen, related, options, seed):
    program = Program(seed)
    program.renames_tags = "tags__name" in related
    connect_orders(related, **options)
    for sender in (Order, RushOrder, Gift, Line):
        for signal in (pre_save, post_save, pre_delete, post_delete):
            if seed & 1:
                listen(signal, sender, program.receive)
            if seed & 2:
                listen(signal, sender, program.receive_late, last=True)
    for _ in range(50):
        program.run()
        assert build_mirror() == read_database(options.get("condition"))
    assert {event_type for event_type, _ in events()} >= {"created", "updated", "deleted"}


def is_waiting_for_a_lock():
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))")
        return cursor.fetchone()[0]


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize(
    ("first", "second"),
    [("line", "save line"), ("line", "delete line"), ("line", "delete order"), ("order", "delete order")],
)
def test_writer_waits_for_a_locked_row_without_deadlock(tables, until, first, second):
    connect_orders()
    line = Order.objects.create().lines.create()
    is_locked = threading.Event()

    @transaction.atomic
    def lock_then_save():
        row = (Line if first == "line" else Order).objects.select_for_update().get()
        is_locked.set()
        until(is_waiting_for_a_lock)
        save(row, name="first")

    def write():
        assert is_locked.wait(TIMEOUT_SECONDS)
        {"save line": line.save, "delete line": line.delete, "delete order": line.order.delete}[second]()

    in_threads(lock_then_save, write)
    assert build_mirror() == read_database()


@pytest.mark.slow
@pytest.mark.pg
@pytest.mark.parametrize("options", [{}, {"only_if_changed": True, "include_previous": True}])
def test_two_concurrent_writers(tables, options):
    connect_orders(**options)
    orders = [Order.objects.create() for _ in range(2)]
    lines = [order.lines.create() for order in orders]
    tag = Tag.objects.create()

    def write(seed):
        choose = random.Random(seed).choice
        for number in range(60):
            order = Order.objects.get(pk=choose(orders).pk)
            line = Line.objects.get(pk=choose(lines).pk)
            action = choose(["order", "line", "move", "add", "tag", "untag"])
            if action == "order":
                save(order, total=seed * 100 + number)
            elif action == "line":
                save(line, ["name"], name=f"{seed}-{number}")
            elif action == "move":
                save(line, order=order)
            elif action == "add":
                order.lines.create().delete()
            else:
                (order.tags.add if action == "tag" else order.tags.remove)(tag)

    in_threads(lambda: write(1), lambda: write(2))
    assert build_mirror() == read_database()
    assert len(events()) > 60
