"""Examples for every operation in the OpenAPI document.

Request examples are written manually. Response examples are generated from their schemas.
"""

from collections.abc import Mapping
from typing import Any, Final

from ..core.proofs.receipts import SCHEME
from ..core.secrets.iam import build_trust_policy

Schema = Mapping[str, Any]

_ID_SUFFIX: Final = "_01KB5C7Q2M8ZVJ4W6XTRNEHDG3"
_LEASE_ID: Final = f"dlv{_ID_SUFFIX}.0197d1798f47da7a2591a67a22090a84"
_TIMESTAMP: Final = "2026-10-01T12:00:00.000Z"
_WEBHOOK: Final = {"url": "https://hooks.example.com/in", "events": ["order.*"]}
_EVENT: Final = {"type": "order.paid", "data": {"order_id": 7, "total": "12.50"}}
_PRINCIPAL_ARN: Final = "arn:aws:iam::111111111111:role/webhook-sender"
_EXTERNAL_ID: Final = "c658d39a-1bcf-47c1-82d5-e597190f24d0"
_TOPIC_URL: Final = "rediss://redis.example.com/orders"
_CLOUDEVENT: Final = {"specversion": "1.0", "id": "7", "source": "/shop", **_EVENT}
# Request examples by component name.
REQUESTS: Final[Mapping[str, Any]] = {
    "EventCreate": {**_EVENT, "owner": {"kind": "order", "id": "7"}, "event_id": "order-7-paid"},
    "EventBatch": {"events": [_EVENT, {"type": "order.sent", "data": {"order_id": 7}}]},
    "BroadcastCreate": {"type": "terms.updated", "data": {"version": 7}, "event_id": "terms-7"},
    "ErasureCreate": {"owners": [{"kind": "order", "id": "7"}], "confirm": False},
    "CloudEvent": _CLOUDEVENT,
    "WebhookCreate": {**_WEBHOOK, "description": "Orders", "policy": "standard"},
    "WebhookUpdateOrCreate": {**_WEBHOOK, "external_id": "orders"},
    "PatchedWebhookUpdate": {"events": ["order.paid"], "enabled": True},
    "PullRequest": {"limit": 100},
    "AckRequest": {"ids": [f"dlv{_ID_SUFFIX}"]},
    "NackRequest": {"lease_ids": [_LEASE_ID], "reason": "The order does not exist yet."},
    "ExtendRequest": {"lease_ids": [_LEASE_ID], "seconds": 120},
    "RotateSecret": {"overlap_hours": 24},
    "Replay": {"since": "2026-09-30T00:00:00Z", "status": "dead"},
    "Recover": {"since": "2026-09-30T00:00:00Z"},
    "Backfill": {"events": ["order.created"]},
    "BulkRetry": {"status": "dead", "error": "timeout"},
    "ReceiptInput": {
        "scheme": SCHEME,
        "webhook_id": f"evt{_ID_SUFFIX}",
        "delivery_id": f"att{_ID_SUFFIX}",
        "endpoint_id": f"whk{_ID_SUFFIX}",
        "body_sha256": "44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a",
        "timestamp": 1790856000,
        "signature": "g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    },
    "FilterPreviewRequest": {"filter": {"data.total": {"$gte": 100}}},
    "MatchRequest": {"type": "order.paid"},
    "SubscriptionCreate": {"url": _TOPIC_URL, "from": "earliest", "tenant_id": "42"},
    "PatchedSubscriptionUpdate": {"enabled": False},
}
# Example values of response fields, keyed by "field" or "Component.field".
_FIELD_EXAMPLES: Final[Mapping[str, Any]] = {
    "Event.id": f"evt{_ID_SUFFIX}",
    "EventDetail.id": f"evt{_ID_SUFFIX}",
    "EventAccepted.id": f"evt{_ID_SUFFIX}",
    "Delivery.id": f"dlv{_ID_SUFFIX}",
    "PulledMessage.id": f"dlv{_ID_SUFFIX}",
    "PulledMessage.lease_id": _LEASE_ID,
    "acknowledged": [f"dlv{_ID_SUFFIX}"],
    "pull_token": "whpull_TOKEN",
    "Attempt.id": f"att{_ID_SUFFIX}",
    "ReceiptAccepted.id": f"dlv{_ID_SUFFIX}",
    "VerificationKey.id": f"whk{_ID_SUFFIX}.1",
    **{f"Webhook{suffix}.kind": "https" for suffix in ("", "Created", "Rotated", "Updated", "WithToken")},
    **{name: [] for name in ("fields", "acknowledged_fields", "public_keys", "personal")},
    **{f"Webhook{suffix}.warnings": [] for suffix in ("Created", "Rotated", "Updated", "WithToken")},
    "event_versions": {"order.paid": 2},
    "EventType.version": 2,
    "EventType.versions": [1, 2],
    "EventType.title": "An order was paid",
    "PortalLink.link": "https://www.example.com/webhooks/portal/enter/TOKEN/",
    "VerificationKey.signing": ["v2a"],
    "VerificationKey.public_key": "whpk_11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=",
    "JsonWebKey.kid": f"whk{_ID_SUFFIX}.1",
    "JsonWebKey.x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    "BroadcastAccepted.job_id": f"job{_ID_SUFFIX}",
    "Job.id": f"job{_ID_SUFFIX}",
    "AuditEntry.id": f"aud{_ID_SUFFIX}",
    "AuditActor.id": f"key{_ID_SUFFIX}",
    "AuditActor.kind": "key",
    "AuditTarget.type": "webhook",
    "Owner.kind": "order",
    "Owner.id": "7",
    "EventDetail.data": _EVENT["data"],
    "EventSamples.data": [{"id": f"evt{_ID_SUFFIX}", "occurred_at": _TIMESTAMP, **_EVENT}],
    "EventSamples.is_example": False,
    "EventType.example": _EVENT["data"],
    "EventType.name": "order.paid",
    "EventType.description": "The customer has paid.",
    "HeaderShown.name": "X-Team",
    "HeaderShown.value": "orders",
    "HeaderShown.secret": False,
    "MissedEvent.state": "exhausted",
    "MissedEvent.last_error": "timeout",
    "Attempt.reply": {"headers": [{"name": "Content-Type", "value": "text/plain"}], "body": "ok"},
    "Subscription.id": f"sub{_ID_SUFFIX}",
    "Subscription.url": _TOPIC_URL,
    "Subscription.events": 1000,
    "id": f"whk{_ID_SUFFIX}",
    "webhook_id": f"whk{_ID_SUFFIX}",
    "event_id": f"evt{_ID_SUFFIX}",
    "delivery_id": f"dlv{_ID_SUFFIX}",
    "request_id": f"req{_ID_SUFFIX}",
    "action": "webhook.updated",
    "attempts": 1,
    "code": "timeout",
    "description": "Orders",
    "event_type": "order.paid",
    "events": _WEBHOOK["events"],
    "http_status": 200,
    "max_in_flight": 100,
    "min_in_flight": None,
    "name": "Orders",
    "paused": False,
    "policy": "standard",
    "policy_overrides": {},
    "TrustPolicy.principal_arn": _PRINCIPAL_ARN,
    "TrustPolicy.external_id": _EXTERNAL_ID,
    "TrustPolicy.policy": build_trust_policy(_PRINCIPAL_ARN, _EXTERNAL_ID),
    "same_url": [],
    "secret": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
    "type_version": 2,
    "sequence_id": "seq_9f2c41d07be85a63c1d94e0f72ab5c38",
    "subject": "orders/7",
    "tenant_id": "42",
    "trigger": "schedule",
    "type": "order.paid",
    "url": _WEBHOOK["url"],
}
# The examples show nullable fields as null, except for these fields, which get a value.
_NON_NULL_FIELDS: Final = {
    *("at", "disable_progress", "first_delivered_at", "last_delivery_at", "last_success_at", "latency_ms"),
    *("limited_by", "p50_ms", "p95_ms", "p99_ms", "previous_expires_at", "sequence", "started_at"),
    *("success_rate", "total", "waits"),
}
# Optional fields that a typical response does not have. `y` is a coordinate of a P-256 public key.
_OMITTED_FIELDS: Final = frozenset({"secret_replayed", "y"})
# Example values by JSON Schema type, for fields that are not in `_FIELD_EXAMPLES`.
_TYPE_EXAMPLES: Final = {
    "string": "text",
    "integer": 1,
    "number": 0.5,
    "boolean": True,
    "object": {},
    "null": None,
}


def add_examples(result: Any, **_: Any) -> Any:
    """Add an example to every request body and successful response (a postprocessing hook)."""
    components = result["components"]["schemas"]
    for operation in (each for methods in result["paths"].values() for each in methods.values()):
        for media in operation.get("requestBody", {}).get("content", {}).values():
            media["example"] = _get_request_example(media["schema"])
        for status, response in operation["responses"].items():
            for media in response.get("content", {}).values() if status.startswith("2") else ():
                media["example"] = build_example(media["schema"], components)
    return result


def build_example(
    schema: Schema, components: Mapping[str, Schema], name: str = "", component: str = ""
) -> Any:
    """Return an example for the schema of the field `name` in the component `component`."""
    for key in (f"{component}.{name}", name):
        if key in _FIELD_EXAMPLES and name:
            return _FIELD_EXAMPLES[key]
    if "oneOf" in schema or "allOf" in schema:
        subschemas = (*schema.get("oneOf", ()), *schema.get("allOf", ()))
        is_nullable = any(subschema.get("type") == "null" for subschema in subschemas)
        return (
            None
            if is_nullable and name not in _NON_NULL_FIELDS
            else build_example(subschemas[0], components, name, component)
        )
    if "$ref" in schema:
        component = schema["$ref"].rpartition("/")[2]
        return build_example(components[component], components, "", component)
    return _build_typed_example(schema, components, name, component)


def _build_typed_example(schema: Schema, components: Mapping[str, Schema], name: str, component: str) -> Any:
    types = schema.get("type", "object")
    types = [types] if isinstance(types, str) else types
    if "null" in types and name not in _NON_NULL_FIELDS:
        return None
    if "enum" in schema:
        return schema["enum"][0]
    if schema.get("format") == "date-time":
        return _TIMESTAMP
    if types[0] == "array":
        return [build_example(schema["items"], components, "", component)]
    if "properties" in schema:
        fields = {name: each for name, each in schema["properties"].items() if name not in _OMITTED_FIELDS}
        return {name: build_example(each, components, name, component) for name, each in fields.items()}
    return _TYPE_EXAMPLES[types[0]]


def _get_request_example(schema: Schema) -> Any:
    # `schema.py` wraps an array body in `allOf`.
    if "allOf" in schema:
        return [_get_request_example(schema["allOf"][0]["items"])]
    return REQUESTS.get(schema["$ref"].rpartition("/")[2], {})
