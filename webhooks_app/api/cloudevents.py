"""Detect and validate CloudEvents 1.0.2 requests, as specified by the HTTP protocol binding.

A request uses one of three modes. In structured mode, the body is the whole event. In batch mode, the body is
a list of events. In binary mode, the attributes are `ce-` headers and the body is the event's data.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, ClassVar, Final
from urllib.parse import unquote_to_bytes

from rest_framework import serializers

from ..actions.endpoints.fields import ENVIRONMENTS
from ..core.matching.subscriptions import EVENT_TYPE
from .ingest import FieldNames
from .parsers import get_media_type
from .serializers.events import MAX_BATCH_EVENTS
from .serializers.fields import Array, Choice, Object, StrictSerializer, Text, Timestamp

STRUCTURED_MEDIA_TYPE: Final = "application/cloudevents+json"
BATCH_MEDIA_TYPE: Final = "application/cloudevents-batch+json"
_HEADER_PREFIX: Final = "HTTP_CE_"
# A request is in binary mode if it has any of these headers, which carry the required attributes. Other `ce-`
# headers are not evidence of that mode, because a proxy may add them.
_REQUIRED_HEADERS: Final = frozenset(
    {f"{_HEADER_PREFIX}{name}" for name in ("SPECVERSION", "ID", "SOURCE", "TYPE")}
)
# Maps `emit()` arguments and API fields to CloudEvents attribute names for error messages.
FIELD_NAMES: Final[FieldNames] = {
    "tenant": "tenantid",
    "tenant_id": "tenantid",
    "identity": "identityid",
    "owner kind": "ownerkind",
    "owner id": "ownerid",
    "occurred_at": "time",
    "expires_at": "expirytime",
    "event_id": "id",
}

# See "Attribute Naming Convention" in the core specification.
_ATTRIBUTE_NAME: Final = re.compile("[a-z0-9]{1,100}")
# The characters that RFC 3986 allows in a URI-reference.
_URI_REFERENCE: Final = r"[A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=%-]+"
# The JSON format (section 3.1.1) defines JSON data as `*/json` and `*/*+json`.
JSON_MEDIA_TYPE: Final = re.compile(r"[\w!#$&^.+-]+/(?:[\w!#$&^.+-]+\+)?json\s*(?:;.*)?", re.I | re.ASCII)


class Attribute(Text):
    """A CloudEvents string attribute.

    Unlike `Text`, this field enforces its `pattern`, because `emit()` does not apply the rules of
    CloudEvents.
    """

    default_error_messages: ClassVar = {"pattern": "Must not contain control characters."}

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"pattern": r"[^\x00-\x1f\x7f-\x9f]+", "trim_whitespace": False, **options})

    def to_internal_value(self, data: Any) -> Any:
        """Validate the string against the pattern."""
        text = super().to_internal_value(data)
        return text if not text or re.fullmatch(self.pattern, text) else self.fail("pattern")


class CloudEvent(StrictSerializer):
    """An event in the CloudEvents format.

    `source`, `dataschema` and extensions that are not listed here are not stored or sent to webhooks. If
    receivers need them, include them in `data`.
    """

    required_fields = ("specversion", "id", "source", "type")
    unknown_field_hints: ClassVar = {
        "data_base64": "Binary data is not supported. Send a JSON object as data."
    }
    schema_keywords: ClassVar = {
        "patternProperties": {f"^{_ATTRIBUTE_NAME.pattern}$": {}},
        # `additionalProperties` would mean the same, but OpenAPI Generator makes invalid TypeScript from it.
        "unevaluatedProperties": {"type": "null"},
    }
    specversion = Choice(choices=["1.0"], help_text="`1.0`.")
    id = Attribute(
        max_length=1024,
        help_text="The combination of `id` and `source` identifies the event. Sending the same event again "
        "has no effect.",
    )
    source = Attribute(
        max_length=2048,
        pattern=_URI_REFERENCE,
        error_messages={"pattern": "Must be a URI-reference; percent-encode other characters."},
        help_text="A URI-reference. It is used to derive the event's ID, but it is not stored.",
    )
    type = Text(max_length=128, pattern=EVENT_TYPE.pattern, help_text="For example `order.paid`.")
    subject = Attribute(
        max_length=256, allow_null=True, help_text="What the event is about, such as an order number."
    )
    time = Timestamp(
        source="occurred_at",
        allow_null=True,
        help_text="When the event occurred. It must be within the retention period and at most 1 hour in "
        "the future. Default: now.",
    )
    datacontenttype = Attribute(max_length=256, allow_null=True, help_text="`application/json`.")
    dataschema = Attribute(max_length=2048, allow_null=True, help_text="Accepted, but not stored.")
    data = Object(allow_null=True, help_text="The payload, sent unchanged. Default: an empty object.")
    tenantid = Attribute(
        source="tenant_id",
        max_length=128,
        allow_null=True,
        help_text="The event's tenant. Default: the API key's tenant.",
    )
    identityid = Attribute(
        source="identity_id",
        max_length=128,
        allow_null=True,
        help_text="A user or account within the tenant; webhooks can filter by it.",
    )
    ownerkind = Attribute(
        source="owner.kind",
        max_length=64,
        allow_null=True,
        help_text="The type of the object that the event belongs to, such as `order`. Requires `ownerid`.",
    )
    ownerid = Attribute(
        source="owner.id",
        max_length=128,
        allow_null=True,
        help_text="The ID of the object that the event belongs to. Requires `ownerkind`.",
    )
    environment = Choice(
        choices=ENVIRONMENTS,
        allow_null=True,
        help_text="The event's environment. Default: the API key's environment.",
    )
    expirytime = Timestamp(
        source="expires_at", allow_null=True, help_text="The event is not sent after this time."
    )

    def to_internal_value(self, data: Any) -> Any:
        """Validate the event, treating null attributes as absent (JSON format, section 2.2)."""
        if isinstance(data, dict):
            data = {name: value for name, value in data.items() if value is not None}
            if "dataref" in data and "data" not in data:  # The event would be sent without its payload.
                raise serializers.ValidationError({"dataref": ["Is not fetched. Also send the data."]})
        return super().to_internal_value(data)

    def validate_datacontenttype(self, value: str) -> str:
        """Reject content types other than JSON."""
        if not JSON_MEDIA_TYPE.fullmatch(value):
            raise serializers.ValidationError("Must be application/json or another JSON type.")
        return value

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the values for `ingest()`, with an event ID derived from `source` and `id`."""
        owner = attrs.get("owner")
        if owner and len(owner) < 2:
            missing_attribute = "ownerid" if "kind" in owner else "ownerkind"
            raise serializers.ValidationError(
                {missing_attribute: ["ownerkind and ownerid must be given together."]}
            )
        # The length prefixes prevent two different pairs from producing the same string.
        source_and_id = "".join(f"{len(part)}:{part}," for part in (attrs["source"], attrs["id"]))
        return {"data": {}, **attrs, "event_id": hashlib.sha256(source_and_id.encode()).hexdigest()}

    def _find_unknown_fields(self, names: Iterable[str]) -> Iterator[str]:
        """Yield the undeclared names that are not valid extension names. Extensions can have any value."""
        return (name for name in names if name not in self.fields and not _ATTRIBUTE_NAME.fullmatch(name))

    def _describe_unknown_field(self, name: str) -> str:
        return self.unknown_field_hints.get(name, "Invalid attribute name. CloudEvents allows a-z and 0-9.")


class CloudEventList(serializers.ListSerializer):
    """A batch of events in the CloudEvents JSON format."""

    child = CloudEvent()

    def to_internal_value(self, data: Any) -> list[Any]:
        """Validate every event in the batch."""
        events: list[Any] = Array(child=CloudEvent(), max_length=MAX_BATCH_EVENTS).run_validation(data)
        return events


def is_batch(headers: Mapping[str, Any]) -> bool:
    """Return whether the request is a batch of CloudEvents."""
    return get_media_type(headers) == BATCH_MEDIA_TYPE


def is_binary(headers: Mapping[str, Any]) -> bool:
    """Return whether the request is a CloudEvent whose attributes are headers (section 3.1)."""
    return get_media_type(headers) not in (
        STRUCTURED_MEDIA_TYPE,
        BATCH_MEDIA_TYPE,
    ) and not _REQUIRED_HEADERS.isdisjoint(headers)


def from_headers(headers: Mapping[str, Any], data: Any) -> dict[str, Any]:
    """Convert a binary-mode CloudEvent to structured mode.

    Raise ValidationError if a header is not valid UTF-8.
    """
    names = [name for name in headers if name.startswith(_HEADER_PREFIX)]
    event = {name[len(_HEADER_PREFIX) :].lower(): _decode_header(name, headers[name]) for name in names}
    if headers.get("CONTENT_TYPE"):
        event["datacontenttype"] = headers["CONTENT_TYPE"]
    if headers.get("CONTENT_LENGTH") not in (None, "", "0"):
        event["data"] = data
    return event


def _decode_header(name: str, value: str) -> str:
    """Decode a header value (section 3.1.3.2). The server passes the raw bytes as Latin-1."""
    if len(value) > 1 and value[0] == value[-1] == '"':
        value = value[1:-1].replace('\\"', '"').replace("\\\\", "\\")
    try:
        return unquote_to_bytes(value.encode("latin-1")).decode()
    except UnicodeError:
        attribute = name[len(_HEADER_PREFIX) :].lower()
        raise serializers.ValidationError({attribute: ["Must be percent-encoded UTF-8."]}) from None
