"""Adyen's payment webhooks: each item has an HMAC-SHA256 of eight of its fields. The secret is hex."""

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ...core.json_slices import array_items, object_field
from .base import (
    Incoming,
    Provider,
    ProviderEvent,
    fingerprint_of,
    hmac_base64,
    is_same,
    make_event,
    parse_leniently,
)

SIGNED = (
    "pspReference",
    "originalReference",
    "merchantAccountCode",
    "merchantReference",
    "value",
    "currency",
    "eventCode",
    "success",
)


def _items(request: Incoming) -> list[dict[str, Any]]:
    return [each["NotificationRequestItem"] for each in request.data["notificationItems"]]


def _key(secret: str) -> bytes:
    """Return the bytes that a secret spells. Raises ValueError."""
    key = bytes.fromhex(secret)
    if not key:
        raise ValueError("it is empty")
    return key


def _is_genuine(secret: str, request: Incoming) -> bool:
    key, items = _key(secret), _items(request)
    return bool(items) and all(_is_signed(key, item) for item in items)


def _signed_fields(item: dict[str, Any]) -> dict[str, str]:
    """Return the signed values. A missing or null field is signed as an empty string."""
    amount = item.get("amount") or {}
    values = item | {name: amount.get(name) for name in ("value", "currency")}
    return {name: "" if values.get(name) is None else str(values[name]) for name in SIGNED}


def _is_signed(key: bytes, item: dict[str, Any]) -> bool:
    signed = _signed_fields(item)
    # With a colon in any other field the same text could be cut differently.
    if any(":" in value for name, value in signed.items() if name != "merchantReference"):
        return False
    content = ":".join(signed.values())
    return is_same(hmac_base64(key, content.encode()), item["additionalData"]["hmacSignature"])


def _events(request: Incoming) -> list[ProviderEvent]:
    # The items must be split in the encoding in which they were verified.
    body = request.body.decode(json.detect_encoding(request.body), "surrogatepass")
    items = array_items(object_field(body.encode(errors="surrogatepass"), "notificationItems"))
    return [_event(object_field(item, "NotificationRequestItem")) for item in items]


def _event(body: bytes) -> ProviderEvent:
    signed = _signed_fields(json.loads(body))
    kind = signed["eventCode"] and f"{signed['eventCode']}.{signed['success']}"
    # The reference is not unique: it is a file name for reports, and a dispute can be updated.
    # Unsigned fields are left out, so that changing one cannot turn a replayed request into a new event.
    event = make_event(signed["pspReference"], kind, body, fingerprint_of(signed))
    return replace(event, id=f"{event.id}.{kind}")


def _matches_stored(request: Incoming, event: ProviderEvent, body: bytes, headers: Mapping[str, str]) -> bool:
    item = parse_leniently(body)
    return isinstance(item, dict) and fingerprint_of(_signed_fields(item)) == event.fingerprint


ADYEN = Provider(
    is_genuine=_is_genuine,
    events=_events,
    check_secret=_key,
    matches_stored=_matches_stored,
    answer=lambda request: "[accepted]",
)
