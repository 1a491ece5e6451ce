"""Verify with a test request that a receiver wants events, before any real events are sent to it.

The URL_PROOF setting selects the method. With `standard`, the receiver must sign a random value with the
endpoint's key, as specified in Standard Webhooks' "Webhook endpoint verification". With `challenge`, it must
echo a random value. With `handshake`, it must allow this installation's origin in its response to OPTIONS, as
specified in section 4 of CloudEvents' "HTTP 1.1 Web Hooks for Event Delivery".
"""

import os
from base64 import b64encode, urlsafe_b64encode
from dataclasses import dataclass, replace
from typing import Any

from ... import conf
from ...core.http.headers import CHALLENGE_RESPONSE
from ...core.proofs.standard_keys import (
    SHARED_KEY_SCHEMES,
    ChallengeKey,
    EndpointKey,
    SharedKey,
    is_valid_response,
)
from ...core.retries.rate import MAX_PER_SECOND
from ...core.signing.keys import Secret
from ...core.states import AttemptResult
from ...destinations import https
from ...destinations.base import Message, SentRequest, run_steps
from ...destinations.config import EndpointConfig
from ...destinations.lookups import CredentialError
from ...destinations.references import resolve_config
from ...models import Endpoint, EndpointState
from .keys import load_active_keys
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


def new_standard_challenge() -> str:
    """Return a random value for the header `webhook-challenge`."""
    return b64encode(os.urandom(32)).decode("ascii")


def send_standard_challenge(endpoint: Endpoint, config: EndpointConfig, message: Message) -> SentRequest:
    """Send a message that has a challenge. The result is a failure unless the receiver has an active key."""
    if config.error_code:
        return SentRequest(AttemptResult(error=config.error_code))
    try:
        config = run_steps(resolve_config(config, message.timestamp), https.transport().post)
    except CredentialError as error:
        return SentRequest(error.result)
    keys = _list_challenge_keys(endpoint, config, message.timestamp)
    if not keys:
        return SentRequest(AttemptResult(error="secret_unavailable", detail="challenge_unsupported"))
    sent = https.send(replace(config, method="POST"), message)
    values = [value.strip(" \t") for name, value in sent.result.headers if name.lower() == CHALLENGE_RESPONSE]
    if not sent.result.ok or is_valid_response(values, message.challenge, keys):
        return sent
    detail = "challenge_mismatch" if values else "challenge_ignored"
    return replace(sent, result=replace(sent.result, error="invalid_response", detail=detail))


def _list_challenge_keys(endpoint: Endpoint, config: EndpointConfig, now: float) -> list[ChallengeKey]:
    shared_keys = [
        SharedKey(signing_key.key.raw)
        for signing_key in config.signing_keys(now)
        if isinstance(signing_key.key, Secret) and SHARED_KEY_SCHEMES.intersection(signing_key.schemes)
    ]
    # The configuration lacks the public part of a key that is in a key service.
    endpoint_keys = [
        EndpointKey.parse(f"{row.public_key}.{endpoint.public_id}")
        for row in load_active_keys(endpoint)
        if row.public_key and EndpointKey.scheme in row.scheme.split()
    ]
    return [*shared_keys, *endpoint_keys]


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
