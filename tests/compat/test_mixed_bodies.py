"""The previous release sends the bodies, and reads the response headers, that this one has compressed."""

import json
from pathlib import Path

import psycopg
import pytest
from standardwebhooks import Webhook

from tests.support.databases import made
from tests.support.net.receiver import Receiver

from .releases import ROOT, run_module

pytestmark = [pytest.mark.slow, pytest.mark.once]

DATA = {"lines": [{"sku": f"article-{number}", "price": "1.10"} for number in range(50)]}
CREATE_ENDPOINT = """
from webhooks_app import create_endpoint
print(create_endpoint("http://hooks.customer.com:{port}/in", ["*"], tenant="acme", filter={filter}).secret)
"""
EMIT = f"""
from django.db import transaction
from webhooks_app import emit
with transaction.atomic():
    emit("order.paid", {DATA}, tenant="acme", owner=("order", "1"))
"""
READ_HEADERS = """
import json
from webhooks_app.models import Attempt
print(json.dumps([dict(attempt.reply_headers) for attempt in Attempt.objects.all()]))
"""


def test_both_releases_send_and_show_the_same(postgres_url: str, previous_release: Path):
    with made(postgres_url) as url, Receiver() as receiver:
        receiver.headers = {"X-Frame-Options": "DENY", "Vary": "Accept, Cookie", "Allow": "POST, OPTIONS"}

        def manage(source: Path, *arguments: str) -> str:
            return run_module("django", *arguments, source=source, database_url=url, port=receiver.port)

        def run(source: Path, code: str) -> str:
            return manage(source, "shell", "--no-imports", "--command", code).strip()

        manage(ROOT, "migrate")
        secret = run(
            ROOT, CREATE_ENDPOINT.format(port=receiver.port, filter={"data.lines": {"$exists": True}})
        )
        for worker_source in (previous_release, ROOT):
            run(ROOT, EMIT)
            manage(worker_source, "webhooks_run", "--once")
        with psycopg.connect(url) as connection:
            bodies = connection.execute("SELECT body FROM webhooks_app_outboxentry").fetchall()
            kinds = connection.execute(
                "SELECT jsonb_typeof(reply_headers) FROM webhooks_app_attempt"
            ).fetchall()
        headers = json.loads(run(previous_release, READ_HEADERS))

    assert [b"article-49" in body for (body,) in bodies] == [False, False]
    assert sorted(kinds) == [("array",), ("string",)]
    events = [Webhook(secret).verify(request.body, request.headers) for request in receiver.requests]
    assert [(event["sequence"], event["data"]) for event in events] == [(1, DATA), (2, DATA)]
    assert ["sequence_id" in event for event in events] == [False, True]
    assert [stored["Allow"] for stored in headers] == ["POST, OPTIONS"] * 2
