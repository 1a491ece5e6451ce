"""Body formats, compared with expected bytes and parsed by the official CloudEvents SDK."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http_event
from hypothesis import given
from hypothesis import strategies as st

from tests.support.data_formats import DATA_FORMATS
from tests.support.signing_samples import of_kind
from webhooks_app.core.events.envelope import build_parts, build_replay_envelope
from webhooks_app.core.formats import Event, FormatOptions, render

DATA = {"order_id": 7, "total": "12.50", "note": '","sequence":1,"data":{}} "replay"'}
TIMESTAMP = datetime(2026, 10, 9, 12, 0, 0, 123_456, UTC)
TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


def envelope(data: Any = DATA, *, number: bytes = b"42", type: str = "order.paid", **values: Any) -> bytes:
    parts = build_parts(
        **{
            "id": "evt_1",
            "type": type,
            "api_version": "2026-10-01",
            "occurred_at": TIMESTAMP,
            "tenant_id": "internal-7",
            "identity_id": '","sequence":9,"data":',
            "data": data,
            "max_bytes": 10_000,
            **values,
        }
    )
    return number.join(parts)


EVENT = Event(envelope(), "orders/7", "live", TRACE)


def test_an_envelope_is_sent_as_it_is_stored() -> None:
    content = render(EVENT, FormatOptions())
    assert (content.body, content.media_type, content.headers) == (EVENT.envelope, "application/json", ())


def test_raw_format_contains_only_data() -> None:
    assert json.loads(render(EVENT, FormatOptions("raw")).body) == DATA


def test_structured_event_bytes() -> None:
    """Structured mode sends no `ce-` headers."""
    event = Event(envelope({"id": 7}), "orders/7", "live", TRACE)
    content = render(event, FormatOptions("cloudevents", "https://shop.example/orders"))
    assert (content.media_type, content.headers) == ("application/cloudevents+json", ())
    assert content.body.decode() == (
        '{"specversion":"1.0","id":"evt_1","source":"https://shop.example/orders","type":"order.paid",'
        '"subject":"orders/7","time":"2026-10-09T12:00:00.123Z","seq":"42","sequence":"00000000000000000042",'
        f'"environment":"live","traceparent":"{TRACE}","datacontenttype":"application/json","data":{{"id":7}}}}'
    )


def test_binary_event_headers() -> None:
    """Binary mode sends the attributes as `ce-` headers and the data as the body."""
    event = Event(envelope({"id": 7}), "orders/7", "live")
    content = render(event, FormatOptions("cloudevents-binary", "/orders"))
    assert (content.body, content.media_type) == (b'{"id":7}', "application/json")
    assert dict(content.headers) == {
        "ce-specversion": "1.0",
        "ce-id": "evt_1",
        "ce-source": "/orders",
        "ce-type": "order.paid",
        "ce-subject": "orders/7",
        "ce-time": "2026-10-09T12:00:00.123Z",
        "ce-seq": "42",
        "ce-sequence": "00000000000000000042",
        "ce-environment": "live",
    }


def parsed(name: str, event: Event, source: str = "/orders") -> tuple[dict[str, Any], Any]:
    """Parse the content with the official SDK."""
    content = render(event, FormatOptions(name, source))
    headers = {"content-type": content.media_type, **dict(content.headers)}
    found = from_http_event(HTTPMessage(headers, content.body))
    return found.get_attributes(), found.get_data()


@pytest.mark.parametrize("name", ["cloudevents", "cloudevents-binary"])
@of_kind("ce")
def test_the_official_sdk_reads_the_published_events(vector: dict[str, Any], name: str) -> None:
    """This covers both structured and binary mode."""
    wanted = vector["attributes"]
    timestamp = datetime.fromisoformat(wanted["time"])
    body = envelope(vector["data"], id=wanted["id"], type=wanted["type"], occurred_at=timestamp)
    attributes, data = parsed(name, Event(body, wanted.get("subject"), "live"), wanted["source"])
    for attribute in ("id", "source", "type", "subject"):
        assert attributes.get(attribute) == wanted.get(attribute)
    assert (attributes["time"], data) == (timestamp, vector["data"])
    if name == "cloudevents-binary" and "subject" in wanted:
        headers = dict(render(Event(body, wanted["subject"]), FormatOptions(name, wanted["source"])).headers)
        assert headers["ce-subject"] == vector["binary_headers"]["ce-subject"]


@given(
    st.text(max_size=50),
    st.recursive(st.none() | st.booleans() | st.integers() | st.text(max_size=20), st.lists, max_leaves=5),
    st.sampled_from(["cloudevents", "cloudevents-binary"]),
)
def test_any_subject_can_be_parsed(subject: str, value: Any, name: str) -> None:
    """Control characters and noncharacters are replaced, and every header is ASCII."""
    subject = subject.encode(errors="ignore").decode().replace("\0", "")
    try:
        body = envelope({"value": value})
    except ValueError:  # emit() rejects these.
        return
    attributes, data = parsed(name, Event(body, subject))
    assert data == {"value": value}
    assert len(attributes.get("subject", "")) == len(subject)


def test_cloudevents_omit_tenant() -> None:
    """The tenant ID is internal to the sending project."""
    for name in ("cloudevents", "cloudevents-binary"):
        content = render(EVENT, FormatOptions(name, "/orders"))
        assert b"internal-7" not in content.body
        assert "internal-7" not in str(content.headers)


def test_empty_attributes_are_omitted() -> None:
    """CloudEvents SDKs fail on null attributes."""
    attributes, _ = parsed("cloudevents", Event(envelope(number=b"null")))
    assert not {"subject", "seq", "sequence", "traceparent", "environment"} & set(attributes)


def test_sequence_beyond_32_bits_is_string() -> None:
    """The 20-digit form sorts in numeric order."""
    attributes, _ = parsed("cloudevents", Event(envelope(number=b"9223372036854775807")))
    assert (attributes["seq"], attributes["sequence"]) == ("9223372036854775807", "09223372036854775807")


@pytest.mark.parametrize("name", DATA_FORMATS)
def test_a_replayed_event_names_its_original(name: str) -> None:
    marker = '{"original_event_id":"evt_1","replayed_at":"2026-10-10T00:00:00.000Z"}'
    body = build_replay_envelope(EVENT.envelope, original_id="evt_1", id="evt_2", replay=marker.encode())
    assert body is not None
    event = Event(body, replay=marker)
    content = render(event, FormatOptions(name, "/orders"))
    found = json.loads(content.body)
    assert found.get("data", found) == DATA
    if name.startswith("cloudevents"):
        attributes, _ = parsed(name, event)
        assert (attributes["id"], attributes["replayof"]) == ("evt_2", "evt_1")


def test_invalid_envelope_is_rejected() -> None:
    for body in (b"", b"{}", b'{"data":1}'):
        with pytest.raises(ValueError, match="not a valid event envelope"):
            render(Event(body), FormatOptions("raw"))
