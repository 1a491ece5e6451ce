"""`captured_events()` does not change what the save of a connected model does."""

from django.db import connection
from django.db.models.signals import post_save
from django.test.utils import CaptureQueriesContext

from tests.support.connect.models import Order
from webhooks_app import connect_model
from webhooks_app.testing import captured_events


def connect_updates(**options):
    connect_model(Order, events={"updated": "order.updated"}, serializer=lambda row: row.pk, **options)


def count_queries(row):
    with CaptureQueriesContext(connection) as queries:
        row.save()
    return len(queries)


def test_no_query_predicts_the_write(table_names, db):
    unconnected = count_queries(Order(pk=1))
    connect_updates()
    assert count_queries(Order(pk=2)) == unconnected
    with captured_events():
        assert count_queries(Order(pk=3)) == unconnected


def test_related_row_that_a_receiver_creates_emits_its_event(table_names, db, listen):
    connect_updates(related=["lines"])
    listen(post_save, Order, lambda instance, **_: instance.lines.create())
    with captured_events() as events:
        Order.objects.create()
    assert [event.type for event in events] == ["order.updated"]
