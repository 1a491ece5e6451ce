"""Slack: HMAC-SHA256 of version, time and body. Once it asks whether the URL is ours."""

from .base import Incoming, Provider, ProviderEvent, hmac_hex, is_same, make_event, parse_leniently, text_at

SIGNATURE, TIMESTAMP = "x-slack-signature", "x-slack-request-timestamp"
QUESTION = "url_verification"


def _is_genuine(secret: str, request: Incoming) -> bool:
    timestamp = request.headers[TIMESTAMP]
    expected = f"v0={hmac_hex(secret.encode(), f'v0:{timestamp}:'.encode() + request.body)}"
    return is_same(expected, request.headers[SIGNATURE]) and request.is_fresh(timestamp)


def _events(request: Incoming) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    if text_at(data, "type") == QUESTION:
        return []
    return [make_event(text_at(data, "event_id"), text_at(data, "event", "type"), request.body)]


def _answer(request: Incoming) -> str:
    data = request.data
    return str(data["challenge"]) if data["type"] == QUESTION else ""


SLACK = Provider(is_genuine=_is_genuine, events=_events, answer=_answer, headers=(SIGNATURE, TIMESTAMP))
