"""Mailgun signs a timestamp and a token with HMAC-SHA256, but does not sign the event.

The token is therefore used as the event ID, so a captured signature cannot be reused with other data while
the event is stored. Older signatures are rejected.
"""

from .base import (
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    hmac_hex,
    make_event,
)


def _verify_request(secret: str, request: InboundRequest) -> bool:
    fields = request.data["signature"]
    expected = hmac_hex(secret.encode(), (fields["timestamp"] + fields["token"]).encode())
    return constant_time_equal(expected, fields["signature"]) and request.is_within_retention(
        fields["timestamp"]
    )


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    name, severity = (get_string(request.data, "event-data", field) for field in ("event", "severity"))
    event_type = f"{name}.{severity}" if name and severity else name
    return [make_event(request.data["signature"]["token"], event_type, request.body)]


MAILGUN = Provider(verify=_verify_request, events=_parse_events)
