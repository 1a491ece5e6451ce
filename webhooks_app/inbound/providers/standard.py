"""Standard Webhooks, the way of Svix, Resend, Clerk, OpenAI and many others.

`svix-*` are the older names of the headers.
"""

import base64
import hmac
from functools import partial

from ...core.standard_webhooks import find_valid_scheme
from .base import Incoming, Provider, ProviderEvent, make_event, parse_leniently, text_at


def _header(request: Incoming, name: str) -> str:
    found = request.headers.get(f"webhook-{name}")
    return request.headers[f"svix-{name}"] if found is None else found


def _key(secret: str) -> bytes:
    """Return the bytes that a secret spells. Raises ValueError."""
    key = base64.b64decode(secret.removeprefix("whsec_"), validate=True)
    if not key:
        raise ValueError("it is empty")
    return key


def _is_genuine(secret: str, request: Incoming) -> bool:
    timestamp = _header(request, "timestamp")
    content = f"{_header(request, 'id')}.{timestamp}.".encode() + request.body
    sign = partial(hmac.digest, _key(secret), digest="sha256")
    scheme = find_valid_scheme(content, _header(request, "signature"), hmac_signers=[sign], strict=True)
    return scheme is not None and request.is_fresh(timestamp)


def _events(request: Incoming) -> list[ProviderEvent]:
    # The specification recommends a `type` field but does not require it.
    return [make_event(_header(request, "id"), text_at(parse_leniently(request.body), "type"), request.body)]


STANDARD = Provider(
    is_genuine=_is_genuine,
    events=_events,
    check_secret=_key,
    id_headers=("webhook-id", "svix-id"),
    headers=tuple(
        f"{prefix}-{name}" for prefix in ("webhook", "svix") for name in ("id", "timestamp", "signature")
    ),
)
