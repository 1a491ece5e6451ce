"""CloudEvents 1.0.2 over HTTP, in structured and binary content mode.

The tenant ID is internal to the sending project, so neither mode includes it. Attributes without a value are
omitted, because CloudEvents SDKs fail on null.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from json import dumps
from json.encoder import encode_basestring as _encode_json_string
from typing import Final
from urllib.parse import quote

from ..events.context import encode_context
from ..events.relay import BASE64, DATA_ENCODING, NO_DATA, Attributes
from .base import JSON, Content, Event, FormatOptions

STRUCTURED: Final = "application/cloudevents+json"
# The characters that RFC 3986 allows in a URI reference.
SOURCE: Final = re.compile(r"(?:[A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=-]|%[0-9A-Fa-f]{2}){1,500}")
# Core specification, "Type System": strings hold neither control characters nor noncharacters.
_FORBIDDEN_CHARACTER: Final = re.compile("[\x00-\x1f\x7f-\x9f\ufdd0-\ufdef\ufffe\uffff]")
# The characters that are not percent-encoded in a header (HTTP binding, section 3.1.3.2).
_HEADER_SAFE_CHARACTERS: Final = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in '"%')


def render_structured(event: Event, options: FormatOptions) -> Content:
    """Render the event as one JSON object with `data` unchanged."""
    metadata = event.metadata
    attributes = _build_attributes(event, options, metadata)
    if NO_DATA not in metadata:
        attributes.setdefault("datacontenttype", JSON)
    fields = ",".join(
        [
            f'"{name}":{_encode_json_string(value) if isinstance(value, str) else dumps(value)}'
            for name, value in attributes.items()
        ]
    ).encode()
    if NO_DATA in metadata:
        return Content(b"{%b}" % fields, STRUCTURED)
    if metadata.get(DATA_ENCODING) == BASE64:
        return Content(b'{%b,"data_base64":"%b"}' % (fields, b64encode(event.raw_content.body)), STRUCTURED)
    return Content(b'{%b,"data":%b}' % (fields, event.data), STRUCTURED)


def render_binary(event: Event, options: FormatOptions) -> Content:
    """Render the event's data as the body and its attributes as headers."""
    headers = tuple(
        (f"ce-{name}", encode_header_value(value) if isinstance(value, str) else dumps(value))
        for name, value in _build_attributes(event, options, event.metadata).items()
        if name != "datacontenttype"
    )
    content = event.raw_content
    return Content(content.body, content.media_type, headers)


def prepend_attributes(content: Content, attributes: Mapping[str, str | int]) -> Content:
    """Prepend attributes to a structured event."""
    # Join the two JSON objects by removing the closing brace of the first and the opening brace of the
    # second.
    return Content(b"%b,%b" % (dumps(attributes).encode()[:-1], content.body[1:]), STRUCTURED)


def encode_header_value(text: str) -> str:
    """Percent-encode an attribute value for an HTTP or NATS header."""
    return quote(text, safe=_HEADER_SAFE_CHARACTERS)


def _build_attributes(event: Event, options: FormatOptions, metadata: Attributes) -> Attributes:
    id, event_type, occurred_at, sequence = event.labels
    attributes: Attributes = {"specversion": "1.0", "id": id, "source": options.source, "type": event_type}
    if event.schema_url:
        attributes["dataschema"] = event.schema_url
    if event.subject:
        attributes["subject"] = _FORBIDDEN_CHARACTER.sub(" ", event.subject)
    attributes["time"] = occurred_at
    if sequence is not None:
        # Both attributes are strings, because CloudEvents integers are limited to 32 bits. `sequence` is
        # padded with zeros, so that it sorts correctly as text.
        attributes["seq"], attributes["sequence"] = sequence, sequence.zfill(20)
    if sequence_id := event.sequence_id:
        attributes["seqid"] = sequence_id
    if event.environment:
        attributes["environment"] = event.environment
    if event.traceparent:
        attributes["traceparent"] = event.traceparent
    attributes |= {name: value for name, value in metadata.items() if "_" not in name}
    if type_version := event.type_version:
        attributes["typeversion"] = type_version
    return attributes | _describe_origin(event, metadata)


def _describe_origin(event: Event, metadata: Attributes) -> Attributes:
    attributes: Attributes = {}
    if event.is_backfill:
        attributes["backfill"] = True
    if context := encode_context(event.context):
        attributes["context"] = _FORBIDDEN_CHARACTER.sub(" ", context)  # An attribute cannot be an object.
    if original_id := event.original_id:
        # An event from a topic can have its producer's ID in `metadata`. A replay must use its own new ID
        # instead, or the receiver would discard the replay as a duplicate.
        attributes["id"] = event.id
        attributes["replayof"] = metadata.get("id", original_id)
    return attributes
