"""GitHub signs the body with HMAC-SHA256. The event type includes the action: `pull_request.opened`."""

from dataclasses import replace
from urllib.parse import parse_qsl

from ..forms import has_form_body
from .base import (
    MEBIBYTE,
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    hmac_hex,
    make_event,
    parse_leniently,
)

SIGNATURE_HEADER, DELIVERY_HEADER, EVENT_HEADER = "x-hub-signature-256", "x-github-delivery", "x-github-event"


def _verify_request(secret: str, request: InboundRequest) -> bool:
    return constant_time_equal(
        f"sha256={hmac_hex(secret.encode(), request.body)}", request.headers[SIGNATURE_HEADER]
    )


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    payload = request.body
    if has_form_body(payload, request.content_type):
        payload = dict(parse_qsl(payload.decode(errors="replace"))).get("payload", "").encode()
    data = parse_leniently(payload)
    name, action = request.headers.get(EVENT_HEADER, ""), get_string(data, "action")
    event_type = f"{name}.{action}" if name and action else name
    event = make_event(request.headers.get(DELIVERY_HEADER, ""), event_type, request.body)
    return [event if isinstance(data, dict) else replace(event, problem="The payload is not a JSON object.")]


GITHUB = Provider(
    verify=_verify_request,
    events=_parse_events,
    headers=(
        SIGNATURE_HEADER,
        DELIVERY_HEADER,
        EVENT_HEADER,
        "x-github-hook-id",
        "x-github-hook-installation-target-id",
        "x-github-hook-installation-target-type",
        "x-github-enterprise-host",
    ),
    id_headers=(DELIVERY_HEADER,),
    max_body_bytes=26 * MEBIBYTE,
)
