"""Mailgun: HMAC-SHA256 of a time and a token. The event itself is not signed.

So the token is the event's id: whoever has seen a signature cannot use it again around other data, as long as
the token is remembered. Older signatures are refused.
"""

from .base import Incoming, Provider, ProviderEvent, hmac_hex, is_same, make_event, text_at


def _is_genuine(secret: str, request: Incoming) -> bool:
    given = request.data["signature"]
    expected = hmac_hex(secret.encode(), (given["timestamp"] + given["token"]).encode())
    return is_same(expected, given["signature"]) and request.is_remembered(given["timestamp"])


def _events(request: Incoming) -> list[ProviderEvent]:
    name, severity = (text_at(request.data, "event-data", field) for field in ("event", "severity"))
    kind = f"{name}.{severity}" if name and severity else name
    return [make_event(request.data["signature"]["token"], kind, request.body)]


MAILGUN = Provider(is_genuine=_is_genuine, events=_events)
