"""Stripe signs the timestamp and body with HMAC-SHA256. The key is the whole secret, including `whsec_`."""

from .base import (
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    hmac_hex,
    make_event,
    parse_leniently,
)

SIGNATURE_HEADER = "stripe-signature"


def _verify_request(secret: str, request: InboundRequest) -> bool:
    parts = [part.strip().split("=", 1) for part in request.headers[SIGNATURE_HEADER].split(",")]
    (timestamp,) = (value for name, value in parts if name == "t")
    expected = hmac_hex(secret.encode(), f"{timestamp}.".encode() + request.body)
    # During a rotation, Stripe signs with both the old and the new secret.
    if not any(constant_time_equal(expected, value) for name, value in parts if name == "v1"):
        return False
    request.check_age(timestamp)
    return True


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    data = parse_leniently(request.body)
    return [make_event(get_string(data, "id"), get_string(data, "type"), request.body)]


def _is_test(request: InboundRequest) -> bool:
    """Only another account's test events reach a live endpoint. A thin event names it in `context`."""
    data = parse_leniently(request.body)
    return bool(get_string(data, "account") or get_string(data, "context")) and data.get("livemode") is False


def _check_secret(secret: str) -> None:
    if not secret.startswith("whsec_"):
        raise ValueError("the secret must start with whsec_")


STRIPE = Provider(
    verify=_verify_request,
    events=_parse_events,
    is_test=_is_test,
    check_secret=_check_secret,
    headers=(SIGNATURE_HEADER,),
)
