"""GitHub: HMAC-SHA256 of the body. An action is part of the type: `pull_request.opened`."""

from dataclasses import replace
from urllib.parse import parse_qsl

from .base import Incoming, Provider, ProviderEvent, hmac_hex, is_same, make_event, parse_leniently, text_at

SIGNATURE, DELIVERY, EVENT = "x-hub-signature-256", "x-github-delivery", "x-github-event"


def _is_genuine(secret: str, request: Incoming) -> bool:
    return is_same(f"sha256={hmac_hex(secret.encode(), request.body)}", request.headers[SIGNATURE])


def _events(request: Incoming) -> list[ProviderEvent]:
    payload = request.body
    if request.headers.get("content-type", "").startswith("application/x-www-form-urlencoded"):
        payload = dict(parse_qsl(payload.decode(errors="replace"))).get("payload", "").encode()
    data = parse_leniently(payload)
    name, action = request.headers.get(EVENT, ""), text_at(data, "action")
    kind = f"{name}.{action}" if name and action else name
    event = make_event(request.headers.get(DELIVERY, ""), kind, request.body)
    return [event if isinstance(data, dict) else replace(event, problem="The payload is not a JSON object.")]


GITHUB = Provider(
    is_genuine=_is_genuine, events=_events, headers=(SIGNATURE, DELIVERY, EVENT), id_headers=(DELIVERY,)
)
