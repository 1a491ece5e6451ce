"""JSON that is posted to the API reaches the receiver with the same numbers, however it is written."""

import codecs
import json
from typing import Any

import pytest

from tests.conformance.consumer import Consumer
from tests.support.actions.builders import make_endpoint
from tests.support.api.client import Api
from tests.support.api.fixtures import api, mine, tenants
from tests.support.data_formats import DATA_FORMATS
from tests.support.pipeline.driving import run_pipeline
from webhooks_app.models import OutboxEntry

__all__ = ["api", "mine", "tenants"]

NUMBERS = (
    b'"n":[1.123456789012345678,10.50,1E2,1e-400,-0,-0.0,0.00000001,9007199254740993.0,{"x":2.50},"-0]"]'
)
DATA = b'{%b,"email":"a@example.com"}' % NUMBERS
EVENT = b'{"type":"order.paid","data":%b}' % DATA
CLOUDEVENT = b'{"specversion":"1.0","id":"1","source":"/shop",' + EVENT[1:]
BINARY = {"HTTP_CE_SPECVERSION": "1.0", "HTTP_CE_ID": "1", "HTTP_CE_SOURCE": "/s", "HTTP_CE_TYPE": "a.b"}


@pytest.mark.parametrize("prefix", [b"", codecs.BOM_UTF8])
@pytest.mark.parametrize(
    ("path", "body", "options"),
    [
        ("/events", EVENT, {}),
        ("/events/batch", b'{"events":[%b]}' % EVENT, {}),
        ("/events", CLOUDEVENT, {"content_type": "application/cloudevents+json"}),
        ("/events", b"[%b]" % CLOUDEVENT, {"content_type": "application/cloudevents-batch+json"}),
        ("/events", DATA, BINARY),
    ],
    ids=["event", "batch", "structured", "cloudevents-batch", "binary"],
)
def test_every_input_form_keeps_digits(mine: Api, prefix: bytes, path: str, body: bytes, options: Any):
    assert mine.post(path, prefix + body, **options).status_code == 202
    assert DATA in mine.get(f"/events/{OutboxEntry.objects.get().event_id}").content


@pytest.mark.slow
@pytest.mark.parametrize("redact", [{}, {"*": {"email": "hash"}}])
@pytest.mark.parametrize("format", DATA_FORMATS)
def test_deliveries_and_replays_keep_digits(
    mine: Api, product: Any, consumer: Consumer, format: str, redact: Any
):
    product(REDACT=redact)
    endpoint = make_endpoint(url=consumer.url, tenant_id="a", format=format)
    event_id = mine.post("/events", EVENT).json()["id"]
    run_pipeline()
    mine.post(f"/webhooks/{endpoint.public_id}/replay", {"event_ids": [event_id], "webhook_id": "new"})
    run_pipeline()
    assert [(NUMBERS in each.body, b"a@example" in each.body) for each in consumer.requests] == [
        (True, not redact)
    ] * 2


def test_snapshot_payload_keeps_digits(mine: Api, consumer: Consumer):
    endpoint = make_endpoint(url=consumer.url, tenant_id="a", format="raw")
    response = mine.patch(f"/webhooks/{endpoint.public_id}", {"payload_mode": "snapshot", "fields": ["n"]})
    assert response.status_code == 200, response.json()
    mine.post("/events", EVENT)
    run_pipeline()
    assert consumer.requests[0].body == b"{%b}" % NUMBERS


def test_idempotency_key_compares_exact_values(mine: Api):
    bodies = [EVENT, EVENT.replace(b"10.50", b"10.5"), EVENT.replace(b"5678,", b"5679,")]
    assert [mine.post("/events", body, HTTP_IDEMPOTENCY_KEY="k").status_code for body in bodies] == [
        202,
        202,
        409,
    ]


@pytest.mark.parametrize(
    ("character", "count", "status"), [("я", 60_000, 202), ("<", 260_000, 202), ("я", 140_000, 413)]
)
def test_size_limit_ignores_escapes(mine: Api, character: str, count: int, status: int):
    body = json.dumps({"type": "order.paid", "data": {"text": character * count}}).replace("<", "\\u003c")
    assert mine.post("/events", body.encode()).status_code == status
