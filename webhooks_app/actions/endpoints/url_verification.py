"""Verify with a test request that a receiver wants events, before any real events are sent to it.

The URL_PROOF setting selects the method. With `challenge`, the receiver must echo a random value. With
`handshake`, the receiver must allow this installation's origin in its response to OPTIONS, as specified in
section 4 of CloudEvents' "HTTP 1.1 Web Hooks for Event Delivery".
"""

import os
from base64 import urlsafe_b64encode
from dataclasses import dataclass, replace
from typing import Any

from ... import conf
from ...core.retries.rate import MAX_PER_SECOND
from ...core.states import AttemptResult
from ...destinations import https
from ...destinations.config import EndpointConfig
from ...models import EndpointState
from .lifecycle import UNVERIFIED_REASONS

EVENT_TYPE = "webhook.verify"
# The challenge must appear within this many bytes of the response body.
CHALLENGE_RESPONSE_BYTES = 1_024


def needs_verification(state: EndpointState, method: str) -> bool:
    """Return whether the endpoint's URL still has to be verified with this URL_PROOF method."""
    return method == conf.current().URL_PROOF and is_unverified(state)


def is_unverified(state: EndpointState) -> bool:
    """Return whether the endpoint is disabled until a test succeeds."""
    return not state.enabled and state.disabled_reason in UNVERIFIED_REASONS


def new_challenge() -> str:
    """Return a random challenge value."""
    return urlsafe_b64encode(os.urandom(24)).decode("ascii")


def build_challenge_config(config: EndpointConfig) -> EndpointConfig:
    """Return a configuration that reads the challenge response, even if the policy stores no responses."""
    max_bytes = max(config.policy.reply_bytes, CHALLENGE_RESPONSE_BYTES)
    return replace(config, policy=replace(config.policy, reply_bytes=max_bytes))


def check_challenge_response(
    result: AttemptResult, challenge: str, *, event_id: str, stored_bytes: int
) -> AttemptResult:
    """Return the result, marked as failed unless the response contains the challenge.

    A response that also contains the event ID counts as a failure. Some servers echo every request, and that
    does not show that they want events. The body of the returned result is truncated to `stored_bytes`.
    """
    body = result.withheld_body or result.body
    is_challenge_met = challenge.encode() in body and event_id.encode() not in body
    result = replace(result, body=result.body[:stored_bytes])
    if not result.ok or is_challenge_met:
        return result
    return replace(result, error="invalid_response", detail="no_challenge")


@dataclass(frozen=True, slots=True)
class HandshakeResult:
    """The result of a handshake, and the rate limit that the receiver requested."""

    result: AttemptResult
    rate_limit: dict[str, Any] | None


def perform_handshake(config: EndpointConfig) -> HandshakeResult:
    """Perform the CloudEvents handshake. The result is a failure unless the receiver allows the origin."""
    result = https.send_handshake(config)
    allowed_origin, allowed_rate = (
        result.header(f"webhook-allowed-{name}") or "" for name in ("origin", "rate")
    )
    # The HTTP status does not indicate consent (section 4.2). The rate is in requests per minute.
    is_allowed = bool(allowed_origin) and allowed_origin.lower() in ("*", https.get_origin())
    rate_limit = None
    if allowed_rate.isascii() and allowed_rate.isdigit():
        rate_limit = {"per_second": min(max(0.1, int(allowed_rate[:9]) / 60), MAX_PER_SECOND)}
    if is_allowed:
        return HandshakeResult(replace(result, error="", detail=""), rate_limit)
    failure = replace(result, error=result.error or "invalid_response", detail=result.detail or "no_consent")
    return HandshakeResult(failure, None)
