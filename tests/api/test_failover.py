"""A connection that was opened while the database was read-only is not kept."""

from collections.abc import Callable

import pytest
from django.db import connection

from tests.support.api.client import Api
from webhooks_app.db.transactions import Tx, run_transaction
from webhooks_app.models import OutboxEntry, PipelineLock

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.pg]


def make_read_only() -> None:
    """Simulate a failover: the server is writable again, but this thread's session is still read-only."""
    with connection.cursor() as cursor:
        cursor.execute("SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY")


def test_short_transactions_reconnect() -> None:
    make_read_only()

    def work(tx: Tx) -> None:
        tx.execute("INSERT INTO webhooks_app_pipelinelock (name, value) VALUES ('x', 1)")

    run_transaction("default", work)
    assert PipelineLock.objects.filter(name="x").exists()


def test_api_reconnects_on_next_request(api: Callable[..., Api]) -> None:
    mine, event = api(), {"type": "order.paid", "data": {}}
    make_read_only()
    response = mine.post("/events", event)
    assert (response.status_code, response.json()["code"]) == (503, "unavailable")
    assert mine.post("/events", event).status_code == 202
    assert OutboxEntry.objects.count() == 1
