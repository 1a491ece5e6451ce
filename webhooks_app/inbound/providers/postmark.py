"""Postmark does not sign requests. It uses HTTP Basic authentication with credentials from the URL."""

import base64

from .base import (
    MEBIBYTE,
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    parse_leniently,
)


def _check_secret(secret: str) -> None:
    name, _, password = secret.partition(":")
    if not name or not password:
        raise ValueError("the secret must have the form name:password")


def _verify_request(secret: str, request: InboundRequest) -> bool:
    _check_secret(secret)
    expected = f"Basic {base64.b64encode(secret.encode()).decode()}"
    return constant_time_equal(expected, request.headers["authorization"])


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    event_type = get_string(data, "RecordType")
    if not event_type and (get_string(data, "FromFull") or get_string(data, "MessageStream") == "inbound"):
        return [ProviderEvent("", "Inbound", request.body)]
    if event_type == "Bounce" and get_string(data, "Type"):
        event_type = f"Bounce.{data['Type']}"
    return [
        ProviderEvent("", event_type, request.body, problem="" if event_type else "The event has no type.")
    ]


POSTMARK = Provider(
    verify=_verify_request,
    mismatch_reason="the name or password does not match",
    events=_parse_events,
    check_secret=_check_secret,
    max_body_bytes=50 * MEBIBYTE,
)
