"""The disk space that the outbox uses."""

import secrets

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

from tests.support.connect.model_events import connect
from tests.support.pipeline.driving import committed
from tests.support.pipeline.factories import EndpointFactory
from tests.support.pipeline.receiver import reply
from tests.support.stored_data import tables
from webhooks_app import broadcast, emit, emit_many
from webhooks_app.worker import inline


def read_outbox_bytes() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_table_size('webhooks_app_outboxentry')")
        return cursor.fetchone()[0]


@pytest.mark.pg
@committed
def test_fan_out_does_not_copy_payloads():
    with transaction.atomic():
        emit_many({"type": "order.created", "data": {"note": secrets.token_hex(500)}} for _ in range(300))
    before = read_outbox_bytes()
    assert inline.fan_out() == 300
    assert (read_outbox_bytes() - before) / 300 < 500


TEXT = "an order of " * 100


def save_connected_row():
    connect(lambda group: {"note": TEXT + group.name}, Group, tenant=lambda group: "acme")
    group = Group.objects.create(name="first")
    group.name = "second"
    group.save()


WRITES = {
    "emit": lambda: emit("order.paid", {"note": TEXT}, tenant="acme"),
    "owner": lambda: emit("order.paid", {"note": TEXT}, tenant="acme", owner=("order", "1")),
    "subject": lambda: emit("order.paid", {"note": TEXT}, tenant="acme", subject="orders/1"),
    "many": lambda: emit_many([{"type": "order.paid", "data": {"note": TEXT}, "tenant": "acme"}] * 2),
    "broadcast": lambda: broadcast("order.paid", {"note": TEXT}),
    "model": save_connected_row,
}


@pytest.mark.django_db
@pytest.mark.parametrize("write", WRITES)
def test_postgresql_stores_compressed_values_that_searches_can_find(receiver, write):
    """The text stands for a leak. A search of the raw bytes would miss it."""
    endpoint = EndpointFactory(tenant_id="acme", events=["*"])
    receiver.always(endpoint, reply(200, note=TEXT[:600]))
    with transaction.atomic():
        WRITES[write]()
    inline.run_jobs()
    inline.run()
    assert receiver.requests
    assert all(TEXT.encode() in request.body for request in receiver.requests)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT body, reply_headers FROM webhooks_app_outboxentry CROSS JOIN webhooks_app_attempt"
        )
        raw_rows = [(bytes(body).decode("latin-1"), headers) for body, headers in cursor.fetchall()]
    is_plain = connection.vendor != "postgresql"
    assert {(TEXT in body, TEXT[:600] in headers) for body, headers in raw_rows} == {(is_plain, is_plain)}
    stored = tables()
    assert TEXT.encode() in stored["webhooks_app_outboxentry"]
    assert TEXT[:600].encode() in stored["webhooks_app_attempt"]
