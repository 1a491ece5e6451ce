"""`captured_events()` warns about an `emit()` in a signal receiver exactly if production rejects it."""

import pytest
from django.db import connection, transaction
from django.db.models.signals import m2m_changed, post_delete, post_save, pre_delete, pre_save
from django.test import TestCase
from django.test.utils import CaptureQueriesContext

from tests.support.connect.models import Line, Order, Tag
from webhooks_app import connect_model, emit
from webhooks_app.exceptions import OutboxError
from webhooks_app.testing import captured_events

# The connected action, the signal and its sender, the write, and whether it lacks a transaction.
CASES = {
    "update": ("created", post_save, Order, lambda order: order.save(), True),
    "before an update": ("created", pre_save, Order, lambda order: order.save(), True),
    "insert": ("updated", post_save, Order, lambda _: Order.objects.create(), True),
    "insert with a key": ("updated", post_save, Order, lambda _: Order(pk=99).save(), True),
    "related row": ("created", post_save, Line, lambda order: order.lines.create(), True),
    "only deletions": ("deleted", post_save, Order, lambda order: order.save(), True),
    "connected insert": ("created", post_save, Order, lambda _: Order.objects.create(), False),
    "connected update": ("updated", post_save, Order, lambda order: order.save(), False),
    "connected related row": ("updated", post_save, Line, lambda order: order.lines.create(), False),
    "atomic update": ("created", post_save, Order, transaction.atomic(lambda order: order.save()), False),
    "before a deletion": ("created", pre_delete, Order, lambda order: order.delete(), False),
    "deletion": ("created", post_delete, Order, lambda order: order.delete(), False),
    "link": ("created", m2m_changed, Order.tags.through, lambda order: order.tags.add(1), False),
}


def connect_order(action, *, has_relations=True):
    events = {action: f"order.{action}"}
    related = ["lines", "tags"] if has_relations and action != "deleted" else []
    connect_model(Order, events=events, serializer=lambda order: {"id": order.pk}, related=related)


@pytest.fixture(params=CASES.values(), ids=CASES)
def case(request, listen):
    action, signal, sender, write, lacks_transaction = request.param
    order = Order.objects.create()
    Tag.objects.create(pk=1)
    connect_order(action)
    listen(signal, sender, lambda **_: emit("order.paid", {}))
    return lambda: write(order), lacks_transaction


def test_event_is_captured_and_warns_inside_a_test_case(table_names, db, case):
    write, lacks_transaction = case
    check_logs = TestCase().assertLogs if lacks_transaction else TestCase().assertNoLogs
    with check_logs("webhooks_app.testing"), captured_events() as events:
        write()
    assert "order.paid" in [event.type for event in events]


@pytest.mark.slow
def test_same_writes_fail_without_a_test_case(tables, case):
    write, lacks_transaction = case
    if lacks_transaction:
        with pytest.raises(OutboxError):
            write()
    else:
        write()


def test_other_tests_get_no_query_that_predicts_the_write(table_names, db):
    def count_queries(row):
        with CaptureQueriesContext(connection) as queries:
            row.save()
        return len(queries)

    unconnected = count_queries(Order(pk=1))
    connect_order("updated", has_relations=False)
    assert count_queries(Order(pk=2)) == unconnected
