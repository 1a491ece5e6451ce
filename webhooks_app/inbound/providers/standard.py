"""Standard Webhooks, which Svix, Resend, Clerk, OpenAI and many others use.

The older `svix-*` header names are also accepted.
"""

import base64
from collections.abc import Sequence
from contextlib import suppress

from ...core.http.headers import CHALLENGE, CHALLENGE_RESPONSE
from ...core.proofs.standard_keys import ChallengeKey, EndpointKey, SharedKey
from ...core.proofs.standard_webhooks import find_signing_key
from ...core.signing.keys import PUBLIC_PREFIX
from .base import InboundRequest, Provider, ProviderEvent, get_string, make_event, parse_leniently


def _get_header(request: InboundRequest, name: str) -> str:
    is_older = f"webhook-{name}" not in request.headers and f"svix-{name}" in request.headers
    return request.headers[f"svix-{name}" if is_older else f"webhook-{name}"]


def _parse_key(secret: str) -> ChallengeKey:
    """Parse a key for `v2a`, or a secret whose prefix and padding are optional. Raises ValueError."""
    if secret.startswith(PUBLIC_PREFIX):
        return EndpointKey.parse(secret)
    encoded = secret.removeprefix("whsec_").rstrip("=")
    key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    if not key:
        raise ValueError("the secret is empty")
    return SharedKey(key)


def _verify_request(secret: str, request: InboundRequest) -> bool:
    timestamp = _get_header(request, "timestamp")
    content = f"{_get_header(request, 'id')}.{timestamp}.".encode() + request.body
    if not find_signing_key(content, _get_header(request, "signature"), [_parse_key(secret)], strict=True):
        return False
    request.check_age(timestamp)
    return True


def _respond_to_challenge(secrets: Sequence[str], request: InboundRequest) -> dict[str, str]:
    """Respond with the first valid key, which is the newest. A response cannot serve as a signature."""
    for secret in secrets:
        with suppress(ValueError):
            return {CHALLENGE_RESPONSE: _parse_key(secret).respond(request.headers[CHALLENGE])}
    return {}


def _parse_events(request: InboundRequest) -> list[ProviderEvent]:
    # The specification recommends a `type` field but does not require it.
    return [
        make_event(
            _get_header(request, "id"), get_string(parse_leniently(request.body), "type"), request.body
        )
    ]


STANDARD = Provider(
    verify=_verify_request,
    events=_parse_events,
    is_probe=lambda request: CHALLENGE in request.headers,
    probe_headers=_respond_to_challenge,
    check_secret=_parse_key,
    id_headers=("webhook-id", "svix-id"),
    headers=tuple(
        f"{prefix}-{name}" for prefix in ("webhook", "svix") for name in ("id", "timestamp", "signature")
    ),
)
