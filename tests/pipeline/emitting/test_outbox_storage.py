"""The disk space that the outbox uses."""

import secrets

import pytest
from django.db import connection, transaction

from tests.support.pipeline.driving import committed
from webhooks_app.events import emit_many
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
