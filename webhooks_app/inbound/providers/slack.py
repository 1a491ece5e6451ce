"""Slack signs the version, timestamp and body with HMAC-SHA256, and verifies new URLs with a challenge."""

from ..forms import URLENCODED, has_form_body, parse_fields
from .base import (
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    hmac_hex,
    make_event,
)

SIGNATURE_HEADER, TIMESTAMP_HEADER = "x-slack-signature", "x-slack-request-timestamp"
CHALLENGE_TYPE = "url_verification"
# A certificate check has only two short fields. The limit keeps larger requests from being parsed unverified.
MAX_CERTIFICATE_CHECK_BYTES = 1_024


def _verify_request(secret: str, request: InboundRequest) -> bool:
    timestamp = request.headers[TIMESTAMP_HEADER]
    expected = f"v0={hmac_hex(secret.encode(), f'v0:{timestamp}:'.encode() + request.body)}"
    if not constant_time_equal(expected, request.headers[SIGNATURE_HEADER]):
        return False
    request.check_age(timestamp)
    return True


def _is_certificate_check(request: InboundRequest) -> bool:
    """Return whether Slack is testing the TLS certificate of a command's URL, which it does unsigned."""
    if len(request.body) > MAX_CERTIFICATE_CHECK_BYTES or not has_form_body(
        request.body, request.content_type
    ):
        return False
    return parse_fields(request.body, URLENCODED).get("ssl_check") == "1"


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    data = request.parse_form_or_json()
    outer_type = get_string(data, "type")
    if outer_type == CHALLENGE_TYPE or get_string(data, "ssl_check"):
        return []
    event_id, event_type = get_string(data, "event_id"), get_string(data, "event", "type")
    fallback_type = get_string(data, "command") or outer_type
    if fallback_type and fallback_type != "event_callback" and not event_type:
        # Commands, interactions and rate limit notices have no event ID, so their content identifies them.
        return [ProviderEvent(event_id, fallback_type, request.body)]
    return [make_event(event_id, event_type, request.body)]


def _build_response(request: InboundRequest) -> str:
    data = request.json_body
    return str(data["challenge"]) if data["type"] == CHALLENGE_TYPE else ""


SLACK = Provider(
    verify=_verify_request,
    is_probe=_is_certificate_check,
    events=_parse_events,
    respond=_build_response,
    headers=(SIGNATURE_HEADER, TIMESTAMP_HEADER),
)
