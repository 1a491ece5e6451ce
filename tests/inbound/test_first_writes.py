"""Whichever statement a handler starts with, its writes commit once or not at all.

On SQLite, that statement also begins the transaction.
"""

from contextlib import suppress

import pytest
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.test import Client

from tests.support.providers.requests import NOW, REQUESTS
from tests.testapp.models import Customer
from webhooks_app import connect_model, emit, emit_many
from webhooks_app.db.late_begin import atomic_from_first_write
from webhooks_app.db.transactions import db_now
from webhooks_app.inbound import processing, views, webhook_handler
from webhooks_app.models import InboundEvent, OutboxEntry

pytestmark = pytest.mark.django_db(transaction=True)

STRIPE = REQUESTS["stripe"]
INSERT = "INSERT INTO testapp_customer (name) VALUES (%s)"


def execute(sql, *params):
    with connection.cursor() as cursor:
        cursor.execute(sql, params or None)


def executemany(rows):
    with connection.cursor() as cursor:
        cursor.executemany(INSERT, rows)


def emit_one(**options):
    emit("invoice.paid", {}, tenant=1, **options)


def rename():
    customer = Customer.objects.select_for_update().get()
    customer.name = "new"
    customer.save()


def bulk_update():
    customer = Customer.objects.get()
    customer.name = "new"
    Customer.objects.bulk_update([customer], ["name"])


def write_in_nested_blocks():
    with transaction.atomic(), transaction.atomic():
        executemany([["new"]])


def write_after_rollback():
    with suppress(IntegrityError), transaction.atomic():
        executemany([["lost"], [None]])
    emit_one()


def write_after_savepoint():
    savepoint = transaction.savepoint_create()
    executemany([["lost"]])
    transaction.savepoint_rollback(savepoint)
    executemany([["new"]])


def write_through_wrapper():
    with connection.execute_wrapper(lambda execute, *arguments: execute(*arguments)):
        executemany([["new"]])


def write_while_iterating():
    for _ in Customer.objects.iterator(chunk_size=1):
        emit_one()


# Each write with the customers and the number of events after it. The customer "old" exists before.
WRITES = {
    "emit": (emit_one, "old", 1),
    "emit with an owner": (lambda: emit_one(owner=("invoice", 1)), "old", 1),
    "emit with an ID": (lambda: emit_one(event_id="invoice-1"), "old", 1),
    "emit_many": (lambda: emit_many([{"type": "invoice.paid", "data": {}, "tenant": 1}] * 2), "old", 2),
    "executemany": (lambda: executemany([["a"], ["b"]]), "a b old", 0),
    "executemany without rows": (lambda: executemany([]), "old", 0),
    "executemany with a generator": (lambda: executemany([name] for name in "ab"), "a b old", 0),
    "raw SQL": (lambda: execute(INSERT, "new"), "new old", 0),
    "raw SQL with a comment": (lambda: execute("/* a */ update testapp_customer set name = 'new'"), "new", 0),
    "raw SQL with WITH": (lambda: execute(f"WITH unused AS (SELECT 1) {INSERT}", "new"), "new old", 0),
    "save": (lambda: Customer(name="new").save(), "new old", 0),
    "bulk_create": (lambda: Customer.objects.bulk_create([Customer(name="new")]), "new old", 0),
    "bulk_update": (bulk_update, "new", 0),
    "update": (lambda: Customer.objects.update(name="new"), "new", 0),
    "delete": (lambda: Customer.objects.all().delete(), "", 0),
    "get_or_create": (lambda: Customer.objects.get_or_create(name="new"), "new old", 0),
    "update_or_create": (lambda: Customer.objects.update_or_create({"name": "new"}, name="old"), "new", 0),
    "select_for_update": (rename, "new", 0),
    "nested blocks": (write_in_nested_blocks, "new old", 0),
    "after a rollback": (write_after_rollback, "old", 1),
    "after a savepoint": (write_after_savepoint, "new old", 0),
    "through a wrapper": (write_through_wrapper, "new old", 0),
    "while iterating": (write_while_iterating, "old", 1),
    "connected create": (lambda: Customer.objects.create(name="new"), "new old", 1),
    "connected update": (rename, "new", 1),
    "connected delete": (lambda: Customer.objects.all().delete(), "", 1),
}


def read_state():
    """Return the inbound event's state and the first word of its error, the customers and the event count."""
    event = InboundEvent.objects.get()
    names = " ".join(sorted(Customer.objects.values_list("name", flat=True)))
    event_count = OutboxEntry.objects.count()
    return event.state, event.error.partition(" ")[0], names, event_count


def check_first_write(name, queue, settings, monkeypatch, *, is_decorated):
    write, names, event_count = WRITES[name]
    settings.WEBHOOKS = {"INBOUND_SECRETS": {"stripe": STRIPE.secret}, "QUEUE": queue, "TESTING": True}
    monkeypatch.setattr(views, "now", lambda: float(NOW))
    Customer.objects.create(name="old")
    if name.startswith("connected"):
        events = {action: f"customer.{action}" for action in ("created", "updated", "deleted")}
        connect_model(Customer, events=events, serializer=lambda row: {"name": row.name}, tenant="pk")

    def handle(webhook):
        write()
        assert webhook.attempt > 1

    webhook_handler("stripe")(transaction.atomic(handle) if is_decorated else handle)
    response = Client().post("/webhooks/in/stripe/", STRIPE.body, "application/json", headers=STRIPE.headers)
    assert response.status_code == 200
    if queue == "poll":
        processing.process_due()
    assert read_state() == ("pending", "AssertionError", "old", 0)
    for _ in range(2):
        InboundEvent.objects.filter(state="pending").update(next_at=db_now("default"))
        processing.process_due()
        assert read_state() == ("processed", "", names, event_count)


def test_handler_can_start_with_emit(settings, monkeypatch):
    check_first_write("emit", "poll", settings, monkeypatch, is_decorated=False)


@pytest.mark.slow
@pytest.mark.parametrize("is_decorated", [False, True])
@pytest.mark.parametrize("queue", ["poll", "inline"])
@pytest.mark.parametrize("name", WRITES)
def test_first_write_commits_once(name, queue, is_decorated, settings, monkeypatch):
    check_first_write(name, queue, settings, monkeypatch, is_decorated=is_decorated)


def test_locked_database_raises_djangos_error():
    if connection.vendor != "sqlite":
        pytest.skip("Only SQLite locks the whole database.")
    other = connections.create_connection("default")
    try:
        other.cursor().execute("BEGIN IMMEDIATE")
        execute("PRAGMA busy_timeout = 0")
        with pytest.raises(OperationalError, match="locked"), atomic_from_first_write("default"):
            executemany([["new"]])
    finally:
        other.close()
        connection.close()
    assert not Customer.objects.exists()
