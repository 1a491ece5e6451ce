"""A connected model in an inbound handler, whose transaction begins late on SQLite or spans databases."""

import threading
import time

import pytest
from django.contrib.auth.models import Group
from django.db import connections, transaction

from tests.support.connect.model_events import connect, updates
from tests.support.connect.models import Order
from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.inbound import webhook_handler
from webhooks_app.inbound.processing import process_due
from webhooks_app.models import InboundEvent


def test_save_that_waits_for_another_writer_is_compared_with_its_result(tables):
    order = Order.objects.create()
    connect(lambda row: row.total, only_if_changed=True)
    has_written = threading.Event()

    def write_slowly():
        with transaction.atomic():
            Order(pk=order.pk, total=5).save()
            has_written.set()
            time.sleep(0.3)
        connections.close_all()

    writer = threading.Thread(target=write_slowly)

    @webhook_handler("stripe")
    def restore(webhook):
        writer.start()
        has_written.wait(TIMEOUT_SECONDS)
        order.save()

    InboundEvent.objects.create(provider="stripe", event_id="1", type="invoice.paid", body=b"{}")
    process_due()
    writer.join(TIMEOUT_SECONDS)
    assert (Order.objects.get().total, updates()) == (0, [5, 0])


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_error_of_a_serializer_rolls_every_database_back(monkeypatch):
    monkeypatch.setitem(connections["second"].settings_dict, "ATOMIC_REQUESTS", True)
    connect(lambda group: 1 / 0, Group)

    @webhook_handler("stripe")
    def create_groups(webhook):
        Group.objects.using("second").bulk_create([Group(name="credited")])
        Group.objects.create()

    InboundEvent.objects.create(provider="stripe", event_id="1", type="invoice.paid", body=b"{}")
    process_due()
    assert InboundEvent.objects.get().error.startswith("ZeroDivisionError")
    assert not Group.objects.using("second").exists()
