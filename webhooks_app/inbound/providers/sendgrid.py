"""SendGrid: ECDSA of time and body, with the public key as the secret. A request has many events."""

import base64
import json
from dataclasses import replace
from typing import TYPE_CHECKING

from ...core.json_slices import array_items
from .base import (
    Incoming,
    Provider,
    ProviderEvent,
    digest_of,
    fingerprint_of,
    make_event,
    parse_leniently,
    text_at,
)

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey

SIGNATURE = "x-twilio-email-event-webhook-signature"
TIMESTAMP = "x-twilio-email-event-webhook-timestamp"


def _key(secret: str) -> "EllipticCurvePublicKey":
    """Return the public key that a text spells. Raises ValueError."""
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import load_der_public_key

    key = load_der_public_key(base64.b64decode(secret, validate=True))
    if not isinstance(key, ec.EllipticCurvePublicKey):
        raise ValueError("it is no key for ECDSA")
    return key


def _is_genuine(secret: str, request: Incoming) -> bool:
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.hashes import SHA256

    signature = base64.b64decode(request.headers[SIGNATURE], validate=True)
    content = request.headers[TIMESTAMP].encode() + request.body
    _key(secret).verify(signature, content, ec.ECDSA(SHA256()))  # raises
    return request.is_remembered(request.headers[TIMESTAMP])


def _events(request: Incoming) -> list[ProviderEvent]:
    if request.body.lstrip().startswith(b"{"):
        return [replace(_event(request.body), problem="The body is not a JSON array.")]
    return [_event(item) for item in array_items(request.body)]


def _event(item: bytes) -> ProviderEvent:
    data = parse_leniently(item)
    if not isinstance(data, dict):
        return ProviderEvent("", "", item, problem="The item is not a JSON object.")
    event = make_event(text_at(data, "sg_event_id"), text_at(data, "event"), item)
    if event.id:
        return event
    # Version 0.2.0 used the digest of the serialized item, in which numbers can be rounded.
    return replace(event, id=digest_of(json.dumps(data).encode()), fingerprint=fingerprint_of(item.hex()))


SENDGRID = Provider(is_genuine=_is_genuine, events=_events, check_secret=_key, headers=(SIGNATURE, TIMESTAMP))
