"""A model event names an actor only if all the writes that it stands for have that actor."""

import json
from itertools import product

import pytest
from django.db import transaction
from django.db.models.signals import post_save

from tests.support.connect.model_events import connect, update_with_sql
from tests.support.connect.models import Line, Order, Tag
from webhooks_app import emit, event_context
from webhooks_app.models import OutboxEntry


def serialize(order):
    related = [row.name for rows in (order.lines, order.tags) for row in rows.all()]
    return sorted([*order.name.split(), *related])


def list_events():
    entries = OutboxEntry.objects.exclude(type="done").order_by("pk")
    return [
        (row.type, json.loads(bytes(row.body))["data"], json.loads(row.context or "{}")) for row in entries
    ]


def save(order, mark):
    order = Order.objects.get(pk=order.pk)
    order.name += f" {mark}"
    order.save()


def update(order, mark):
    orders = Order.objects.filter(pk=order.pk)
    orders.update(name=f"{orders.get().name} {mark}")


def add_line(order, mark):
    Line.objects.create(order=order, name=mark)


def add_tag(order, mark):
    order.tags.add(Tag.objects.create(name=mark))


WRITES = (save, update, add_line, add_tag)


@pytest.mark.parametrize("emits_early", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("options", [{}, pytest.param({"only_if_changed": True}, marks=pytest.mark.slow)])
def test_event_of_an_actor_has_no_new_change_of_another(tables, options, emits_early):
    """Each write adds a mark to the data, which starts with the letter of its actor."""
    connect(serialize, related=["lines", "tags"], **options)
    for first, second, actors in product(WRITES, WRITES, ["aba", "-aa"]):
        writes = (first, second, first)
        order = Order.objects.create()
        OutboxEntry.objects.all().delete()
        with transaction.atomic():
            for index, (write, actor) in enumerate(zip(writes, actors, strict=True)):
                with event_context(actor=None if actor == "-" else actor, request_id="r"):
                    write(order, f"{actor}{index}")
                if emits_early:
                    emit("done", {})
        known = set()
        for _, marks, context in list_events():
            (actor, *others) = {mark[0] for mark in set(marks) - known}
            expected = {} if others or actor == "-" else {"actor": actor}
            assert context == {**expected, "request_id": "r"}, (writes, actors)
            known = set(marks)
        assert len(known) == 3


def test_event_has_the_context_of_its_write_instead_of_the_commit(tables):
    connect(serialize)
    with event_context(actor="outer"), transaction.atomic():
        with event_context(actor="a"):
            Order.objects.create(name="1")
            Order.objects.bulk_create([Order(name="2")])
        with event_context(actor=None):
            Order.objects.create(name="3")
    assert [context for *_, context in list_events()] == [{"actor": "a"}, {"actor": "a"}, {}]


@pytest.mark.parametrize("emits_early", [False, True])
def test_write_that_is_rolled_back_does_not_count(tables, emits_early):
    connect(serialize, related=["lines"])
    with event_context(actor="a"), transaction.atomic():
        order = Order.objects.create()
        if emits_early:
            emit("done", {})
        with event_context(actor="b"), transaction.atomic():
            add_line(order, "b")
            if emits_early:
                emit("done", {})
            transaction.set_rollback(True)
        add_line(order, "a")
    assert list_events() == [("created", ["a"], {"actor": "a"})]


def test_move_and_deletion(tables):
    connect(serialize, tenant="total")
    order = Order.objects.create(total=1)
    with event_context(actor="mover"):
        Order.objects.update(total=2)
    with transaction.atomic():
        with event_context(actor="editor"):
            save(order, "edited")
        with event_context(actor="remover"):
            order.delete()
    assert [(name, context.get("actor")) for name, _, context in list_events()] == [
        ("created", None),
        ("deleted", "mover"),
        ("created", "mover"),
        ("deleted", "remover"),
    ]


def test_changes_of_signal_receivers(tables, listen):
    def assign(instance, created, **_):
        if created:
            update_with_sql(Order, name="raw")
        else:
            with event_context(actor="system"):
                update(instance, "assigned")

    connect(serialize)
    listen(post_save, Order, assign)
    with event_context(actor="a"):
        order = Order.objects.create()
        assert list_events()[-1][1:] == (["raw"], {"actor": "a"})
        save(order, "edited")
    first = next(context for _, marks, context in list_events() if "assigned" in marks)
    assert first.get("actor") in (None, "system")
