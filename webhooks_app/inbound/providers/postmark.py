"""Postmark signs nothing: it sends the name and password that stand in the URL which it was given."""

import base64

from .base import Incoming, Provider, ProviderEvent, is_same, parse_leniently, text_at


def _check_secret(secret: str) -> None:
    name, _, password = secret.partition(":")
    if not name or not password:
        raise ValueError("write name:password")


def _is_genuine(secret: str, request: Incoming) -> bool:
    _check_secret(secret)
    expected = f"Basic {base64.b64encode(secret.encode()).decode()}"
    return is_same(expected, request.headers["authorization"])


def _events(request: Incoming) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    kind = text_at(data, "RecordType")
    if kind == "Bounce" and text_at(data, "Type"):
        kind = f"Bounce.{data['Type']}"
    return [ProviderEvent("", kind, request.body, problem="" if kind else "The event has no type.")]


POSTMARK = Provider(is_genuine=_is_genuine, events=_events, check_secret=_check_secret)
