"""Stripe: HMAC-SHA256 of the time and the body. The key is the whole text, `whsec_` included."""

from .base import Incoming, Provider, ProviderEvent, hmac_hex, is_same, make_event, parse_leniently, text_at

HEADER = "stripe-signature"


def _is_genuine(secret: str, request: Incoming) -> bool:
    parts = [part.strip().split("=", 1) for part in request.headers[HEADER].split(",")]
    (timestamp,) = (value for name, value in parts if name == "t")
    expected = hmac_hex(secret.encode(), f"{timestamp}.".encode() + request.body)
    # While a secret is rolled, Stripe signs with both.
    is_signed = any(is_same(expected, value) for name, value in parts if name == "v1")
    return is_signed and request.is_fresh(timestamp)


def _events(request: Incoming) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    return [make_event(text_at(data, "id"), text_at(data, "type"), request.body)]


def _check_secret(secret: str) -> None:
    if not secret.startswith("whsec_"):
        raise ValueError("it is none of an endpoint")


STRIPE = Provider(is_genuine=_is_genuine, events=_events, check_secret=_check_secret, headers=(HEADER,))
