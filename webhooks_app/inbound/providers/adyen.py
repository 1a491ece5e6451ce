"""Adyen payment webhooks. Each item has an HMAC-SHA256 of eight fields, and the secret is hexadecimal."""

import json
from dataclasses import replace
from typing import Any

from ...core.json.slices import array_items, object_field
from ...core.providers import RequestRejected
from .base import (
    InboundRequest,
    Provider,
    ProviderEvent,
    compute_fingerprint,
    constant_time_equal,
    hmac_base64,
    make_event,
)

SIGNED_FIELDS = (
    "pspReference",
    "originalReference",
    "merchantAccountCode",
    "merchantReference",
    "value",
    "currency",
    "eventCode",
    "success",
)


def _get_items(request: InboundRequest) -> list[dict[str, Any]]:
    return [item["NotificationRequestItem"] for item in request.json_body["notificationItems"]]


def _decode_secret(secret: str) -> bytes:
    """Decode a hexadecimal secret. Raises ValueError."""
    key = bytes.fromhex(secret)
    if not key:
        raise ValueError("the secret is empty")
    return key


def _verify_request(secret: str, request: InboundRequest) -> bool:
    key, items = _decode_secret(secret), _get_items(request)
    return bool(items) and all(_is_signed(key, item) for item in items)


def _get_signed_fields(item: dict[str, Any]) -> dict[str, str]:
    """Return the signed values. A missing or null field is signed as an empty string."""
    amount = item.get("amount") or {}
    values = item | {name: amount.get(name) for name in ("value", "currency")}
    return {name: "" if values.get(name) is None else str(values[name]) for name in SIGNED_FIELDS}


def _is_signed(key: bytes, item: dict[str, Any]) -> bool:
    signed = _get_signed_fields(item)
    # The signed string joins the values with colons. Only `merchantReference` can contain a colon, because a
    # colon in a second field would make the boundaries between the fields ambiguous.
    if any(":" in value for name, value in signed.items() if name != "merchantReference"):
        raise RequestRejected("a signed field contains a colon")
    if "hmacSignature" not in item.get("additionalData", ()):
        raise RequestRejected("an item has no hmacSignature")
    content = ":".join(signed.values())
    return constant_time_equal(hmac_base64(key, content.encode()), item["additionalData"]["hmacSignature"])


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    # Decode the body as `json.loads()` did during verification, so that the verified items are stored.
    body = request.body.decode(json.detect_encoding(request.body), "surrogatepass")
    items = array_items(object_field(body.encode(errors="surrogatepass"), "notificationItems"))
    return [_parse_item(object_field(item, "NotificationRequestItem")) for item in items]


def _parse_item(body: bytes) -> ProviderEvent:
    signed = _get_signed_fields(json.loads(body))
    event_type = signed["eventCode"] and f"{signed['eventCode']}.{signed['success']}"
    # `pspReference` is not unique: it is a file name for reports, and stays the same when a dispute is
    # updated. The fingerprint distinguishes such events. It covers only the signed fields, so that changing
    # an unsigned field cannot turn a replayed request into a new event.
    event = make_event(signed["pspReference"], event_type, body, compute_fingerprint(signed))
    return replace(event, id=f"{event.id}.{event_type}")


ADYEN = Provider(
    verify=_verify_request,
    events=_parse_events,
    check_secret=_decode_secret,
    respond=lambda request: "[accepted]",
)
