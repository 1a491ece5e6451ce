"""Mailgun signs a timestamp and a token with HMAC-SHA256, but does not sign the event.

The token is therefore used as the event ID. While the event is stored, a request that reuses its signature
with other data is skipped as a duplicate. A signature that is older than MAX_REUSED_SIGNATURE_AGE_SECONDS is
rejected, because its event may have been deleted.
"""

from typing import Any

from ...core.providers import RequestRejected
from ..forms import is_form, parse_fields
from .base import (
    MEBIBYTE,
    InboundRequest,
    Provider,
    ProviderEvent,
    constant_time_equal,
    get_string,
    hmac_hex,
    make_event,
)

# An event of a subaccount is also signed with the primary account's key.
SIGNATURE_FIELDS = ("signature", "parent-signature")
# JSON must be parsed before it can be verified, so its size is limited. Forms have a higher limit, because
# they can contain whole emails.
MAX_JSON_BYTES = 5 * MEBIBYTE


def _get_signature_fields(request: InboundRequest) -> Any:
    """Return the signature object of an event, or the same fields of a form with an inbound email."""
    if is_form(request.content_type):
        return parse_fields(request.body, request.content_type, ("timestamp", "token", *SIGNATURE_FIELDS))
    if len(request.body) > MAX_JSON_BYTES:
        raise RequestRejected("the body is too large for a Mailgun event")
    if "signature" not in request.json_body:
        raise RequestRejected("the body has no signature")
    signature = request.json_body["signature"]
    return signature if isinstance(signature, dict) else request.json_body


def _verify_request(secret: str, request: InboundRequest) -> bool:
    fields = _get_signature_fields(request)
    timestamp = str(fields["timestamp"])
    expected = hmac_hex(secret.encode(), (timestamp + fields["token"]).encode())
    if not any(constant_time_equal(expected, get_string(fields, name)) for name in SIGNATURE_FIELDS):
        return False
    request.check_age_of_reused_signature(timestamp)
    return True


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    return [
        make_event(
            _get_signature_fields(request)["token"], _get_type(request.parse_form_or_json()), request.body
        )
    ]


def _get_type(data: Any) -> str:
    # Check for an inbound email first. Its headers become form fields, so its sender could forge an `event`
    # field.
    if any(name in data for name in ("body-plain", "body-mime", "message-url")):
        return "inbound"
    name, severity = (get_string(data.get("event-data", data), field) for field in ("event", "severity"))
    return f"{name}.{severity}" if name and severity else name


def _is_test(request: InboundRequest) -> bool:
    """Return whether the event is about a message that Mailgun has only pretended to send."""
    if is_form(request.content_type):
        return False
    return get_string(request.json_body, "event-data", "flags", "is-test-mode") == "True"


MAILGUN = Provider(
    verify=_verify_request,
    events=_parse_events,
    is_test=_is_test,
    id_is_nonce=True,
    max_body_bytes=50 * MEBIBYTE,
)
