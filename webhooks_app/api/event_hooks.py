"""The section `webhooks` of the OpenAPI document: what receivers are sent, by event type."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from ..core.schema_refs import Schema, embed, unique_name
from ..core.states import CANCELLED, DEAD
from ..event_types import EventType

_STRING: Final = {"type": "string"}
_INTEGER: Final = {"type": "integer"}
_MOMENT: Final = {"type": "string", "format": "date-time"}
HEADERS: Final = {
    "webhook-id": "The event's id; the same in every attempt.",
    "webhook-timestamp": "The time of the attempt, in seconds since 1970.",
    "webhook-signature": "One or more signatures: `v1,` and the base64-encoded HMAC-SHA256 of id, timestamp "
    "and body.",
}
_ID: Final = "evt_01KB5C7Q2M8ZVJ4W6XTRNEHDG3"
_WEBHOOK: Final = {"webhook_id": "whk_01KB5C7Q2M8ZVJ4W6XTRNEHDG3"}


def event_hooks(types: Iterable[EventType], components: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return a path item for each event type, and add the definitions that they use to `components`."""
    schemas = envelope_schemas(types, {} if components is None else components)
    return {each.name: {"post": _operation(each, schema)} for each, schema in schemas}


def data_schema(each: EventType) -> Schema:
    """Return the normalized schema of an event type's data."""
    return _DATA.get(each.name) or each.published_schema


def envelope_schemas(
    types: Iterable[EventType], components: dict[str, Any]
) -> Iterator[tuple[EventType, Schema]]:
    """Yield `types` and the operational types, each with the schema of its envelope.

    The definitions that the schemas refer to are added to `components`.
    """
    prefixes: set[str] = set()
    for each in (*types, *OWN):
        # Code generators ignore case and punctuation, so order.paid and order-paid need distinct prefixes.
        prefix = unique_name(re.sub("[^a-z0-9]+", "_", each.name.lower()), prefixes)
        prefixes.add(prefix)
        yield each, _envelope_schema(each, embed(data_schema(each), f"EventData.{prefix}", components))


def _envelope_schema(each: EventType, data: Schema) -> dict[str, Any]:
    members: Mapping[str, Any] = {
        "id": _STRING,
        "type": {"const": each.name},
        "api_version": _STRING,
        "occurred_at": _MOMENT,
        "tenant_id": {"type": ["string", "null"]},
        "identity_id": {"type": ["string", "null"]},
        "sequence": {"type": ["integer", "null"]},
        "data": data,
    }
    return {"type": "object", "required": list(members), "properties": members}


def envelope_example(each: EventType) -> dict[str, Any]:
    """Return an event of this type."""
    return {
        "id": _ID,
        "type": each.name,
        "api_version": "2026-10-01",
        "occurred_at": "2026-10-01T12:00:00.000Z",
        "tenant_id": "42",
        "identity_id": None,
        "sequence": None,
        "data": {} if each.example is None else each.example,
    }


def _operation(each: EventType, schema: Schema) -> dict[str, Any]:
    media = {"schema": schema, "example": envelope_example(each)}
    return {
        "tags": ["Events"],
        "summary": each.title or each.description or each.name,
        "description": each.description,
        "parameters": [
            {"name": name, "in": "header", "required": True, "schema": _STRING, "description": text}
            for name, text in HEADERS.items()
        ],
        "requestBody": {
            "required": True,
            "content": {"application/json": media},
        },
        "responses": {"2XX": {"description": "Received. The delivery is retried after any other response."}},
    }


def _data(required: Mapping[str, Any], **optional: Any) -> dict[str, Any]:
    members = {"webhook_id": _STRING, **required}
    return {"type": "object", "required": list(members), "properties": {**members, **optional}}


def _reason(*reasons: str) -> dict[str, Any]:
    return {"reason": {"type": "string", "enum": list(reasons)}}


# The JSON Schema of the `data` of the sender's own events.
_DATA: Final = {
    "webhook.ping": _data({}),
    "webhook.disabled": _data(_reason("failing", "gone", "consumer", "expired")),
    "webhook.warning": _data(
        _reason("failing", "redirect"),
        failing_since=_MOMENT,
        progress={"type": "number", "minimum": 0, "maximum": 1},
        failures=_INTEGER,
    ),
    "webhook.recovered": _data(_reason("delivered", "breaker_closed")),
    "webhook.attempt_exhausted": _data(
        {
            "state": {"type": "string", "enum": sorted(DEAD - {CANCELLED})},
            "event_id": _STRING,
            "event_type": _STRING,
            "attempts": _INTEGER,
            "error": _STRING,
            "count": {"type": "integer", "minimum": 1},
        }
    ),
}
# The sender's own types.
OWN: Final = (
    EventType("webhook.test", description="A test that was requested.", example={"message": "hello"}),
    EventType(
        "webhook.verify",
        description="Asks whether the URL wants events. Answer with the value of `challenge` as the body.",
        example={"challenge": "k2rB0vYw6w0l0vQ1"},
    ),
    EventType(
        "webhook.ping",
        description="A probe by an open circuit breaker when no delivery is due.",
        example=_WEBHOOK,
    ),
    EventType(
        "webhook.disabled",
        description="A webhook was disabled automatically.",
        example={**_WEBHOOK, "reason": "gone"},
    ),
    EventType(
        "webhook.warning",
        description="A webhook redirects, or will be disabled if it continues to fail.",
        example={
            **_WEBHOOK,
            "reason": "failing",
            "failing_since": "2026-09-28T12:00:00.000Z",
            "progress": 0.6,
            "failures": 40,
        },
    ),
    EventType(
        "webhook.recovered",
        description="A delivery succeeded after a warning, or the circuit breaker closed.",
        example={**_WEBHOOK, "reason": "breaker_closed"},
    ),
    EventType(
        "webhook.attempt_exhausted",
        description="A delivery ended without success, other than by being cancelled.",
        example={
            **_WEBHOOK,
            "state": "exhausted",
            "event_id": _ID,
            "event_type": "order.paid",
            "attempts": 13,
            "error": "timeout",
            "count": 1,
        },
    ),
)
