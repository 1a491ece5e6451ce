"""Describe the request that receivers get for each event type, for OpenAPI, AsyncAPI and the catalog.

The envelope is the default request body, which wraps an event's data with its ID, type and time. Operational
events are the events about an endpoint that this app emits itself.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from ..core.formats.base import JSON
from ..core.schemas.generators import adapt_to_generators, simplify_nullable_unions
from ..core.schemas.refs import Schema, embed, refer_to_component, unique_name
from ..core.states import CANCELLED, UNDELIVERED_STATES
from ..event_types.published import PublishedType, find_valid_example

_STRING: Final = {"type": "string"}
_INTEGER: Final = {"type": "integer"}
_DATE_TIME: Final = {"type": "string", "format": "date-time"}
HEADERS: Final = {
    "webhook-id": "The event ID. It is the same for every attempt.",
    "webhook-timestamp": "The time of the attempt, as a Unix timestamp in seconds.",
    "webhook-signature": "One or more signatures: `v1,` and the base64-encoded HMAC-SHA256 of id, timestamp "
    "and body.",
}
# The OpenAPI tags of the project's event types and of the operational events.
PAYLOADS_TAG: Final = "Event payloads"
OPERATIONAL_TAG: Final = "Operational events"
_SEQUENCE_ID: Final = {
    "type": "string",
    "description": "Present if `sequence` is not null. Compare numbers only if this ID is the same.",
}
TYPE_VERSION_SCHEMA: Final = {
    "type": "integer",
    "description": "The version of the type that the data has. If it is absent, the version is 1.",
}
BACKFILL_SCHEMA: Final = {
    "type": "boolean",
    "description": "Present and true if a backfill has sent the event for an object that already existed.",
}
_CONTEXT: Final = {
    "type": "object",
    "description": "Present if the sender has said who or what caused the event, for example in `actor`.",
    "additionalProperties": _STRING,
}
_REPLAY_NAME: Final = "EnvelopeReplay"
REPLAY_COMPONENT: Final = {
    _REPLAY_NAME: {
        "type": "object",
        "description": "Present if the event is a replay with a new ID.",
        "required": ["original_event_id", "replayed_at"],
        "properties": {
            "original_event_id": _STRING,
            "replayed_at": _DATE_TIME,
            "request_id": {"type": ["string", "null"]},
        },
    }
}
_EXAMPLE_EVENT_ID: Final = "evt_01KB5C7Q2M8ZVJ4W6XTRNEHDG3"
_EXAMPLE_WEBHOOK_DATA: Final = {"webhook_id": "whk_01KB5C7Q2M8ZVJ4W6XTRNEHDG3"}


def build_webhooks_section(
    types: Iterable[PublishedType], components: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Return the OpenAPI path item of each event type. Add their shared definitions to `components`.

    The envelopes are inline. As components, they would change the names of customers' generated classes.
    """
    section = {}
    for event_type, schema in envelope_schemas(types, {} if components is None else components):
        # OpenAPI Generator ignores `const`. Without this keyword, similar envelopes would share one class.
        envelope = simplify_nullable_unions(schema) | {"x-event-type": event_type.name}
        section[event_type.name] = {"post": build_operation(event_type, {JSON: envelope})}
    return section


def data_schema(event_type: PublishedType) -> Schema:
    """Return the normalized schema of an event type's data."""
    return _OPERATIONAL_SCHEMAS.get(event_type.name) or event_type.sent_schema or {}


def include_operational_types(types: Iterable[PublishedType]) -> Iterable[PublishedType]:
    """Return `types` and the operational types, which replace any that the project has registered too."""
    return {event_type.name: event_type for event_type in (*types, *OPERATIONAL_TYPES)}.values()


def envelope_schemas(
    types: Iterable[PublishedType], components: dict[str, Any]
) -> Iterator[tuple[PublishedType, Schema]]:
    """Yield `types` and the operational types, each with the schema of its envelope.

    The definitions that the schemas refer to are added to `components`.
    """
    components.update(REPLAY_COMPONENT)
    prefixes: set[str] = set()
    for event_type in include_operational_types(types):
        # Code generators ignore case and punctuation, so order.paid and order-paid need distinct prefixes.
        prefix = unique_name(re.sub("[^a-z0-9]+", "_", event_type.name.lower()), prefixes)
        prefixes.add(prefix)
        schema = adapt_to_generators(data_schema(event_type), keeps_titles=True)
        yield event_type, build_envelope_schema(event_type, embed(schema, f"EventData.{prefix}.", components))


def build_envelope_schema(event_type: PublishedType, data: Schema) -> dict[str, Any]:
    """Return the schema of an envelope, for a document whose components include `REPLAY_COMPONENT`."""
    required: dict[str, Any] = {
        "id": _STRING,
        "type": {"const": event_type.name},
        "api_version": _STRING,
        "occurred_at": _DATE_TIME,
        "tenant_id": {"type": ["string", "null"]},
        "identity_id": {"type": ["string", "null"]},
        "sequence": {"type": ["integer", "null"], "format": "int64"},
        "data": data,
    }
    optional = {
        "type_version": TYPE_VERSION_SCHEMA,
        "sequence_id": _SEQUENCE_ID,
        "backfill": BACKFILL_SCHEMA,
        "context": _CONTEXT,
        "replay": refer_to_component(_REPLAY_NAME),
    }
    return {"type": "object", "required": list(required), "properties": required | optional}


def envelope_example(event_type: PublishedType) -> dict[str, Any] | None:
    """Return an example envelope for an event type, or None if no example matches its schema."""
    example = find_valid_example(event_type)
    if example is None:
        return None
    return {
        "id": _EXAMPLE_EVENT_ID,
        "type": event_type.name,
        **({"type_version": event_type.version} if event_type.version > 1 else {}),
        "api_version": "2026-10-01",
        "occurred_at": "2026-10-01T12:00:00.000Z",
        "tenant_id": "42",
        "identity_id": None,
        "sequence": None,
        "data": event_type.redact_example(example),
    }


def build_operation(event_type: PublishedType, bodies: Mapping[str, Schema]) -> dict[str, Any]:
    """Return the OpenAPI operation of a type. `bodies` has a schema for each media type, including JSON."""
    content: dict[str, Any] = {media_type: {"schema": schema} for media_type, schema in bodies.items()}
    if example := envelope_example(event_type):
        content[JSON]["example"] = example
    return {
        "tags": [OPERATIONAL_TAG if event_type in OPERATIONAL_TYPES else PAYLOADS_TAG],
        "summary": event_type.title or event_type.name,
        "description": event_type.description,
        "parameters": [
            {"name": name, "in": "header", "required": True, "schema": _STRING, "description": text}
            for name, text in HEADERS.items()
        ],
        "requestBody": {"required": True, "content": content},
        "responses": {"2XX": {"description": "Received. The delivery is retried after any other response."}},
    }


def _build_data_schema(required: Mapping[str, Any], **optional: Any) -> dict[str, Any]:
    properties = {"webhook_id": _STRING, **required}
    return {"type": "object", "required": list(properties), "properties": {**properties, **optional}}


def _build_reason_property(*reasons: str) -> dict[str, Any]:
    return {"reason": {"type": "string", "enum": list(reasons)}}


# The JSON Schemas of the data of operational events.
_OPERATIONAL_SCHEMAS: Final = {
    "webhook.ping": _build_data_schema({}),
    "webhook.disabled": _build_data_schema(_build_reason_property("failing", "gone", "consumer", "expired")),
    "webhook.warning": _build_data_schema(
        _build_reason_property("failing", "redirect", "not_polled"),
        failing_since=_DATE_TIME,
        progress={"type": "number", "minimum": 0, "maximum": 1},
        failures=_INTEGER,
    ),
    "webhook.recovered": _build_data_schema(_build_reason_property("delivered", "breaker_closed", "polled")),
    "webhook.attempt_exhausted": _build_data_schema(
        {
            "state": {"type": "string", "enum": sorted(UNDELIVERED_STATES - {CANCELLED})},
            "event_id": _STRING,
            "event_type": _STRING,
            "attempts": _INTEGER,
            "error": _STRING,
            "count": {"type": "integer", "minimum": 1},
        }
    ),
}
# The event types that this app emits itself.
OPERATIONAL_TYPES: Final = (
    PublishedType("webhook.test", description="A test event, sent on request.", example={"message": "hello"}),
    PublishedType(
        "webhook.verify",
        description="Verifies that the URL accepts events. If the request has the header "
        "`webhook-challenge`, respond as Standard Webhooks specifies. Otherwise, respond with the "
        "`challenge` value as the body.",
        example={"challenge": "k2rB0vYw6w0l0vQ1"},
    ),
    PublishedType(
        "webhook.ping",
        description="Tests the receiver while the circuit breaker is open and no delivery is due.",
        example=_EXAMPLE_WEBHOOK_DATA,
    ),
    PublishedType(
        "webhook.disabled",
        description="An endpoint was disabled automatically.",
        example={**_EXAMPLE_WEBHOOK_DATA, "reason": "gone"},
    ),
    PublishedType(
        "webhook.warning",
        description="An endpoint redirects, is not polled, or will be disabled if it continues to fail.",
        example={
            **_EXAMPLE_WEBHOOK_DATA,
            "reason": "failing",
            "failing_since": "2026-09-28T12:00:00.000Z",
            "progress": 0.6,
            "failures": 40,
        },
    ),
    PublishedType(
        "webhook.recovered",
        description="A delivery or a poll succeeded after a warning, or the circuit breaker closed.",
        example={**_EXAMPLE_WEBHOOK_DATA, "reason": "breaker_closed"},
    ),
    PublishedType(
        "webhook.attempt_exhausted",
        description="A delivery finished without success. This event is not sent for a canceled delivery.",
        example={
            **_EXAMPLE_WEBHOOK_DATA,
            "state": "exhausted",
            "event_id": _EXAMPLE_EVENT_ID,
            "event_type": "order.paid",
            "attempts": 13,
            "error": "timeout",
            "count": 1,
        },
    ),
)
