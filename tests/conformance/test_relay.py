"""Records from topics reach receivers with their attributes, time and data."""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event

from tests.conformance.consumer import Consumer, Request
from tests.support.actions.builders import OPERATOR
from webhooks_app import event_types
from webhooks_app.actions.deliveries.replay import replay
from webhooks_app.actions.endpoints.register import register_endpoint
from webhooks_app.destinations import broker
from webhooks_app.destinations.aws import serialize_record
from webhooks_app.models import Endpoint, Event, RefusedRecord
from webhooks_app.topics.base import Record
from webhooks_app.topics.claims import claim_subscription
from webhooks_app.topics.store import store_records
from webhooks_app.topics.subscriptions import create_subscription

Relay = Callable[..., list[Request]]
REQUIRED = {"specversion": "1.0", "id": "A1", "source": "/orders", "type": "com.acme.order-created"}
OPTIONAL = {"dataschema": "https://example.com/order.json", "region": "Süd 1", "subject": "s" * 300}
XML, BINARY = "<order>\n  <name>Bücher</name>\n</order>".encode(), bytes(range(256))


@pytest.fixture
def relay(db: None, product: Any, consumer: Consumer, django_capture_on_commit_callbacks: Any) -> Relay:
    """Return a function that reads a record and returns the requests to an endpoint with the given format."""
    product(TOPIC_SOURCES=["redis"])

    def deliver(record: Record, format: str = "cloudevents", **options: Any) -> list[Request]:
        register_endpoint(
            OPERATOR, {"tenant_id": "acme", "url": consumer.url, "events": ["*"], "format": format}
        )
        create_subscription(
            OPERATOR, url="rediss://r.customer.com/orders", **{"tenant_id": "acme", **options}
        )
        subscription = claim_subscription("default")
        assert subscription is not None
        with django_capture_on_commit_callbacks(execute=True):
            store_records(subscription, [record])
        return consumer.requests

    return deliver


def structured(content_type: str = "application/cloudevents+json", **fields: Any) -> Record:
    return Record("1", json.dumps(REQUIRED | fields).encode(), content_type)


@pytest.mark.slow
@pytest.mark.parametrize("format", ["cloudevents", "cloudevents-binary"])
@pytest.mark.parametrize(
    "record",
    [
        structured(**OPTIONAL, data={"n": 1}),
        structured("", **OPTIONAL, data={"n": 1}),
        structured("application/json", **OPTIONAL, data={"n": 1}),
        structured(**OPTIONAL, data_base64=b64encode(b'{"n":1}').decode()),
        Record("1", b'{"n":1}', "application/json", REQUIRED | OPTIONAL),
    ],
    ids=["structured", "without headers", "labeled as JSON", "Base64", "binary"],
)
def test_cloudevent_keeps_its_identity(relay: Relay, record: Record, format: str):
    (request,) = relay(record, format)
    event = from_http_event(HTTPMessage(request.headers, request.body))
    assert event.get_attributes().items() >= (REQUIRED | OPTIONAL).items()
    assert event.get_data() == {"n": 1}
    assert request.headers["webhook-id"] == Event.objects.get(type=REQUIRED["type"]).public_id


@pytest.mark.parametrize("content_type", ["", "application/json"])
def test_event_type_applies_to_records_that_are_not_labeled_as_cloudevents(relay: Relay, content_type: str):
    (request,) = relay(structured(content_type), event_type="a.b")
    event = json.loads(request.body)
    assert (event["type"], event["data"]) == ("a.b", REQUIRED)


def test_unlabeled_cloudevent_can_name_its_tenant(relay: Relay):
    (request,) = relay(structured("", org="acme"), event_type="a.b", tenant_id=None, tenant_attribute="org")
    assert json.loads(request.body)["type"] == REQUIRED["type"]


@pytest.mark.parametrize(
    ("body", "content_type", "expected"),
    [
        (b"42", "text/plain; charset=utf-8", 42),
        (b'"paid"', "application/octet-stream", "paid"),
        (b"007", "text/plain", "007"),
        (b"42", "text/csv", "42"),
    ],
)
def test_scalar_is_json_only_with_a_generic_label(
    relay: Relay, body: bytes, content_type: str, expected: Any
):
    (request,) = relay(Record("1", body, content_type), "envelope", event_type="a.b")
    assert json.loads(request.body)["data"] == expected


def test_extensions_are_made_valid_and_internal_ones_are_withheld(relay: Relay):
    extensions = {
        "count": 3,
        "urgent": True,
        "big": 2**40,
        "Note": "a\r\nb",
        "a b": 1,
        "padding": "x" * 70_000,
        "data_encoding": "text",
        "TypeVersion": 7,
    }
    record = structured(**extensions, org="acme", environment="test", datacontenttype="a/b\r\nX: 1", data=1)
    (request,) = relay(record, tenant_id=None, tenant_attribute="org")
    event = json.loads(request.body)
    assert event == {
        **REQUIRED,
        "count": 3,
        "urgent": True,
        "big": str(2**40),
        "note": "a  b",
        "environment": "live",
        "time": event["time"],
        "datacontenttype": "application/json",
        "data": 1,
    }


@pytest.mark.parametrize(("days", "starts_retention"), [(-40, False), (-9000, False), (2, False), (-2, True)])
def test_any_time_is_delivered(relay: Relay, days: int, starts_retention: bool):
    time = datetime.now(UTC).replace(microsecond=0) + timedelta(days=days)
    (request,) = relay(structured(time=time.isoformat()))
    assert datetime.fromisoformat(json.loads(request.body)["time"]) == time
    assert Event.objects.filter(occurred_at=time).exists() == starts_retention


@pytest.mark.slow
@pytest.mark.parametrize("format", ["raw", "cloudevents-binary"])
@pytest.mark.parametrize(
    ("record", "content_type", "body"),
    [
        (Record("1", XML, "application/xml"), "application/xml", XML),
        (Record("1", b"\xfc;1", "text/csv; charset=latin-1"), "text/csv; charset=latin-1", b"\xfc;1"),
        (Record("1", BINARY, "application/avro", REQUIRED), "application/avro", BINARY),
        (Record("1", b"[1]", "application/vnd.a+json"), "application/vnd.a+json", b"[1]"),
        (Record("1", b"[1]", "text/plain"), "application/json", b"[1]"),
        (structured(data=XML.decode(), datacontenttype="text/xml"), "text/xml", XML),
        (structured(data_base64=b64encode(BINARY).decode()), "application/octet-stream", BINARY),
    ],
    ids=["XML", "Latin-1", "Avro", "JSON suffix", "mislabeled JSON", "structured text", "structured bytes"],
)
def test_data_keeps_its_bytes(relay: Relay, format: str, record: Record, content_type: str, body: bytes):
    (request,) = relay(record, format, event_type="order.paid")
    assert (request.headers["content-type"], request.body) == (content_type, body)


@pytest.mark.parametrize(
    ("body", "content_type", "expected"),
    [(XML, "text/xml", XML.decode()), (BINARY, "image/png", BINARY)],
    ids=["text", "bytes"],
)
def test_structured_format_embeds_other_data(relay: Relay, body: bytes, content_type: str, expected: object):
    (request,) = relay(Record("1", body, content_type, REQUIRED))
    event = from_http_event(HTTPMessage(request.headers, request.body))
    assert (event.get_datacontenttype(), event.get_data()) == (content_type, expected)


WITHOUT_DATA = [structured(), structured(""), structured(data=None), Record("1", b"", "", REQUIRED)]


@pytest.mark.parametrize("record", WITHOUT_DATA)
def test_cloudevent_without_data_gets_none(relay: Relay, record: Record):
    (request,) = relay(record)
    assert json.loads(request.body).keys() == {*REQUIRED, "time", "environment"}


@pytest.mark.parametrize("format", ["raw", "cloudevents-binary", "a2a"])
@pytest.mark.parametrize("record", WITHOUT_DATA[::3])
def test_missing_data_is_an_empty_body(relay: Relay, record: Record, format: str):
    (request,) = relay(record, format)
    assert (request.body, request.headers["content-type"] == "application/json") == (b"", False)


@pytest.mark.parametrize(
    ("format", "field"), [("envelope", "data"), ("mcp", "data"), ("django-webhook", "object")]
)
def test_missing_data_is_null_in_a_required_field(relay: Relay, format: str, field: str):
    (request,) = relay(structured(), format)
    assert json.loads(request.body)[field] is None


@pytest.mark.parametrize("content_type", ["application/json", "text/xml"])
def test_missing_data_keeps_its_declared_type(relay: Relay, product: Any, content_type: str):
    product(REDACT={"*": {"name": "drop"}})
    (request,) = relay(structured(datacontenttype=content_type))
    event = json.loads(request.body)
    assert (event["datacontenttype"], "data" in event) == (content_type, False)


def test_event_without_data_still_passes_an_object_schema(relay: Relay):
    event_types.event_type(REQUIRED["type"], schema={"type": "object"})
    (request,) = relay(structured())
    assert "data" not in json.loads(request.body)


def test_empty_object_is_still_data(relay: Relay):
    (request,) = relay(structured(data={}), "raw")
    assert request.body == b"{}"


@pytest.mark.parametrize(
    ("attributes", "content_type", "expected"),
    [
        (REQUIRED, "application/octet-stream", REQUIRED),
        (REQUIRED, "application/json", {**REQUIRED, "datacontenttype": "application/json"}),
        ({}, "application/json", {"datacontenttype": "application/json", "data_base64": ""}),
    ],
)
def test_aws_services_get_json_for_an_empty_body(attributes: Any, content_type: str, expected: Any):
    record = broker.Record("evt_1", "a.b", "key", b"", content_type, attributes, (), "evt_1")
    assert json.loads(serialize_record(record)) == expected


def test_data_that_cannot_be_redacted_is_withheld(relay: Relay, product: Any):
    product(REDACT={"*": {"name": "drop"}})
    (request,) = relay(Record("1", XML, "text/xml", REQUIRED), "raw")
    assert request.body == b""


def test_replay_with_a_new_id_refers_to_the_relayed_id(
    relay: Relay, consumer: Consumer, django_capture_on_commit_callbacks: Any
):
    (first,) = relay(structured(region="eu"))
    with django_capture_on_commit_callbacks(execute=True):
        replay(OPERATOR, Endpoint.objects.get(), event_ids=[first.headers["webhook-id"]], webhook_id="new")
    _, second = consumer.requests
    changes = {"id": second.headers["webhook-id"], "replayof": "A1"}
    assert json.loads(second.body) == json.loads(first.body) | changes


@pytest.mark.parametrize(
    ("record", "reason"),
    [
        (structured(data_base64="!"), "data_base64: is not valid Base64"),
        (structured(data_base64="AA==", data=1), "data_base64: cannot be combined with data"),
        (structured("", id=None), "id: is missing or is not a string"),
    ],
)
def test_invalid_event_is_rejected_with_its_reason(relay: Relay, record: Record, reason: str):
    assert relay(record) == []
    assert RefusedRecord.objects.get().reason == reason


@pytest.mark.parametrize("attributes", [{}, REQUIRED])
def test_aws_services_get_binary_data_as_json(attributes: dict[str, str]):
    record = broker.Record("evt_1", "a.b", "key", BINARY, "image/png", attributes, (), "evt_1")
    message = json.loads(serialize_record(record))
    assert b64decode(message.pop("data_base64")) == BINARY
    assert message == {**attributes, "datacontenttype": "image/png"}
