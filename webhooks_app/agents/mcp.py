"""The webhook mode of MCP Events (SEP-3415). Each subscription is an endpoint that its client refreshes.

In your MCP server, pass requests for the `events/*` methods to `answer()`. Subscribers receive emitted events
in the same way as other endpoints.
"""

import hmac
import json
import secrets
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple, TypeAlias

from django.db import transaction
from django.db.models import Q

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.callers import hash_caller
from ..actions.access.quotas import limit_waiting
from ..actions.access.visible import get_endpoint, require_event_access, visible_deliveries
from ..actions.endpoints import proof
from ..actions.endpoints.fields import ErrorCollector, clean_identity_ids
from ..actions.endpoints.register import register_endpoint
from ..actions.endpoints.secrets import rotate_secret
from ..actions.endpoints.update import EXPIRED, confirm_url, update_endpoint
from ..actions.jobs.recover import catch_up, count_catch_up
from ..core.envelope import format_timestamp
from ..core.formats import MCP, Content
from ..core.formats.mcp import CURSOR_PREFIX
from ..core.ids import format_id
from ..core.matching import ATTEMPT_EXHAUSTED, NONE
from ..core.secret_references import contains_reference
from ..core.states import UNDELIVERED_STATES, AttemptResult
from ..db import transactions
from ..destinations import https
from ..destinations.base import Message
from ..destinations.config import EndpointConfig, load_configs
from ..event_types import event_types, get_event_type
from ..event_types.schemas import build_published_schema
from ..exceptions import (
    ActionError,
    InvalidRequest,
    LimitReached,
    NotFound,
    PermissionDenied,
    TooManyRequests,
)
from ..ids import new_token
from ..models import Endpoint, EndpointState
from .webhooks import delete_all, found_or_made, webhooks_of

__all__ = ["METHODS", "Refusal", "answer", "list_types", "subscribe", "terminate", "unsubscribe"]

Json: TypeAlias = Mapping[str, Any]

INVALID_PARAMS: Final = -32602
NOT_FOUND: Final = -32023
FORBIDDEN: Final = -32024
EXHAUSTED: Final = -32025
UNSUPPORTED: Final = -32026
CALLBACK_ERROR: Final = -32027
CODES: Final = {
    InvalidRequest: INVALID_PARAMS,
    NotFound: NOT_FOUND,
    PermissionDenied: FORBIDDEN,
    LimitReached: EXHAUSTED,
    TooManyRequests: EXHAUSTED,
}
SERVER_ERROR: Final = -32000
METHOD_NOT_FOUND: Final = -32601

COMPLETE: Final = {"resultType": "complete"}
# A subscription can be limited to specific identities.
ARGUMENTS: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {"identityIds": {"type": "array", "items": {"type": "string"}}},
    "additionalProperties": False,
}
# The bounds of a subscription's TTL. The minimum limits the audit entries that refreshes create.
SHORTEST, LONGEST = timedelta(hours=1), timedelta(days=1)
MILLISECOND: Final = timedelta(milliseconds=1)
# How long an expired subscription is kept, unless its client reaches the endpoint limit.
RESUMABLE: Final = timedelta(days=7)
IS_EXPIRED: Final = Q(state__enabled=False, state__disabled_reason=EXPIRED)
# A refresh re-enables a subscription that was disabled for these reasons, but not a manually disabled one.
_Reason: Final = EndpointState.DisabledReason
RESUMED: Final = frozenset({EXPIRED, _Reason.FAILING, _Reason.GONE, _Reason.CONSUMER})
# In MCP, the statuses 410 and 413 reject a single event.
RETRIED: Final = [status for status in range(300, 600) if status not in (410, 413)]
POLICY: Final = {"retried": RETRIED, "gone_disables": False, "breaker": False}
VERIFICATION_TIMEOUT_SECONDS: Final = 10.0


class Refusal(ActionError):
    """An error with an MCP error code and additional `data`."""

    def __init__(self, message: str, rpc_code: int, **data: object) -> None:
        super().__init__(message)
        self.rpc_code, self.data = rpc_code, data


def list_types(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `events/list`. The result contains all registered event types and is not paginated."""
    found = [
        {
            "name": each.name,
            "description": each.description,
            "delivery": ["webhook"],
            "inputSchema": ARGUMENTS,
            "payloadSchema": build_published_schema(each.schema, each.personal)
            if each.schema
            else {"type": "object"},
        }
        for each in event_types()
    ]
    return {**COMPLETE, "events": found}


def subscribe(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `events/subscribe`, which creates or refreshes a subscription, or resumes it from a cursor.

    No events are sent until the URL has echoed a challenge, which is required once per client and URL.

    Raises Refusal or one of the ActionError classes in CODES.
    """
    key, expires_at, start = (
        Key.from_params(params),
        _compute_expiry(params.get("ttlMs")),
        Start.from_params(params),
    )
    if get_event_type(key.name) is None:
        raise Refusal("unknown event type", NOT_FOUND, kind="event")
    secret = _parse_secret(params["delivery"])
    require_event_access(actor, [key.name])
    has_gap = start.cursor is not None and _has_missed_a_gap(actor, key)
    endpoint = _get_or_create_subscription(
        actor, key, secret=secret, expires_at=expires_at, cursor=start.cursor
    )
    has_skipped = _renew_subscription(
        actor, endpoint, {"events": [key.name], "expires_at": expires_at}, start
    )
    return {
        **COMPLETE,
        "id": key.id(actor),
        "refreshBefore": format_timestamp(expires_at),
        "cursor": endpoint.source or None,
        "truncated": has_gap or has_skipped or start.cursor not in (None, endpoint.source),
    }


def _has_missed_a_gap(actor: Actor, key: "Key") -> bool:
    """Return whether a `gap` notification has itself failed permanently since the last refresh."""
    found = webhooks_of(actor, _get_client_prefix(actor) + key.id(actor)).first()
    if found is None or found.expires_at is None:
        return False
    # Manual edits also change `updated_at`, but the last refresh was at least SHORTEST before the expiry.
    refreshed = min(found.updated_at, found.expires_at - SHORTEST)
    dead = visible_deliveries(actor).filter(
        endpoint=found, state__in=sorted(each.value for each in UNDELIVERED_STATES)
    )
    return dead.filter(finished_at__gt=refreshed, event__type=ATTEMPT_EXHAUSTED).exists()


def _get_or_create_subscription(
    actor: Actor, key: "Key", *, secret: str, expires_at: datetime, cursor: str | None
) -> Endpoint:
    """Get or create a subscription's endpoint, update its secret and verify its URL.

    An expired subscription is resumed only if the client provides its cursor.
    """
    client_endpoints = webhooks_of(actor, _get_client_prefix(actor))
    matching = client_endpoints.filter(description=_get_client_prefix(actor) + key.id(actor))
    delete_all(actor, client_endpoints.filter(IS_EXPIRED, state__disabled_at__lt=_now() - RESUMABLE))
    delete_all(actor, [each for each in matching.filter(IS_EXPIRED) if each.source != cursor])
    register = partial(_register_subscription, actor, key, secret, expires_at)
    try:
        endpoint, is_new = found_or_made(actor, matching, register)
    except LimitReached:
        delete_all(actor, client_endpoints.filter(IS_EXPIRED).order_by("state__disabled_at")[:1])
        endpoint, is_new = found_or_made(actor, matching, register)
    if not is_new:
        _update_secret(actor, endpoint, secret)
    if not endpoint.events or endpoint.state.disabled_reason == EXPIRED:
        if not client_endpoints.filter(url=key.url, state__enabled=True).exclude(events=[]).exists():
            _verify_url(actor, endpoint)
        confirm_url(actor, endpoint, key.url, attempt=key.id(actor))
    return get_endpoint(actor, endpoint.public_id)


def _renew_subscription(actor: Actor, endpoint: Endpoint, changes: Json, start: "Start") -> bool:
    """Renew a subscription and recover the events that it missed. Return whether any were skipped."""

    def check_not_disabled(_: Endpoint, state: EndpointState) -> None:
        if not state.enabled and state.generation != endpoint.state.generation:
            raise Refusal("the subscription was disabled during this request; subscribe again", SERVER_ERROR)

    if endpoint.state.enabled:
        update_endpoint(actor, endpoint, changes, check=check_not_disabled)
        return False
    if endpoint.state.disabled_reason not in RESUMED:
        raise Refusal("the subscription was stopped", FORBIDDEN, reason="stopped")
    try:
        total, has_skipped = count_catch_up(actor, endpoint, since=start.since)
    except InvalidRequest:  # There are too many events to recover. MCP allows resuming from the present.
        total, has_skipped = None, True
    with transaction.atomic(using=conf.current().DATABASE):
        update_endpoint(actor, endpoint, {**changes, "enabled": True}, check=check_not_disabled)
        if total is not None:
            catch_up(actor, endpoint, since=start.since, total=total)
    return has_skipped


def unsubscribe(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `events/unsubscribe`. Raises NotFound."""
    found = list(webhooks_of(actor, _get_client_prefix(actor) + Key.from_params(params).id(actor)))
    if not found:
        raise NotFound("subscription not found")
    delete_all(actor, found)
    return dict(COMPLETE)


def terminate(actor: Actor, reason: str) -> int:
    """Delete all subscriptions of a client that has lost access, and return their number.

    Each active subscription is notified once, which can take several seconds. Call this outside of
    transactions.
    """
    found = list(webhooks_of(actor, _get_client_prefix(actor)))
    configs = [_load_config(each) for each in found if each.events and each.state.disabled_reason != EXPIRED]
    delete_all(actor, found)
    error = {"code": FORBIDDEN, "message": "Forbidden", "data": {"reason": reason}}
    for config in configs:
        _send_control_message(config, {"type": "terminated", "error": error})
    return len(found)


METHODS: Final[Mapping[str, Callable[[Actor, Json], dict[str, Any]]]] = {
    "events/list": list_types,
    "events/subscribe": subscribe,
    "events/unsubscribe": unsubscribe,
}


def answer(actor: Actor, request: Json) -> dict[str, Any]:
    """Return the response to a JSON-RPC request. Client errors become error responses.

    Unless the MCP_EVENTS setting is enabled, every method returns "Method not found".
    """
    response = {"jsonrpc": "2.0", "id": request.get("id")}
    name = request.get("method")
    method = METHODS.get(name) if isinstance(name, str) else None
    if method is None or not conf.current().MCP_EVENTS:
        return {**response, "error": {"code": METHOD_NOT_FOUND, "message": "Method not found"}}
    params = request.get("params") or {}
    try:
        if not isinstance(params, Mapping):
            raise InvalidRequest([("params", "must be an object")])
        return {**response, "result": method(actor, params)}
    except Refusal as error:
        payload = {"code": error.rpc_code, "message": error.full_message, "data": error.data}
    except ActionError as error:
        payload = {"code": CODES.get(type(error), SERVER_ERROR), "message": error.full_message}
        if payload["code"] == EXHAUSTED:
            payload["data"] = {"limit": getattr(error, "limit", "subscriptions")}
    return {**response, "error": payload}


class Key(NamedTuple):
    """The values that identify one of a client's subscriptions. `identity_ids=None` means all identities."""

    url: str
    name: str
    identity_ids: list[str] | None

    @classmethod
    def from_params(cls, params: Json) -> "Key":
        """Parse the request parameters. Raises InvalidRequest."""
        name, arguments, delivery = (params.get(each) for each in ("name", "arguments", "delivery"))
        url = delivery.get("url") if isinstance(delivery, Mapping) else None
        arguments, errors = {} if arguments is None else arguments, ErrorCollector()
        if not isinstance(name, str):
            errors.add("name", "must be a string")
        if not isinstance(url, str):
            errors.add("delivery/url", "must be a string")
        if not isinstance(arguments, Mapping) or arguments.keys() - ARGUMENTS["properties"].keys():
            errors.add("arguments", "must match the inputSchema of the event")
        else:
            found = errors.check(clean_identity_ids, arguments.get("identityIds"))
        errors.raise_if_any()
        return cls(url, name, found)  # type: ignore[arg-type]

    def id(self, actor: Actor) -> str:
        """Return the ID of this client's subscription."""
        text = json.dumps([hash_caller(actor), *self])
        return "sub_" + sha256(text.encode()).hexdigest()[:32]


class Start(NamedTuple):
    """The cursor from which a client resumes. Events older than `since` are skipped."""

    cursor: str | None
    since: datetime | None

    @classmethod
    def from_params(cls, params: Json) -> "Start":
        """Parse the request parameters. Raises InvalidRequest."""
        cursor, age = params.get("cursor"), params.get("maxAgeMs")
        if not isinstance(cursor, str | None):
            raise InvalidRequest([("cursor", "must be a string or null")])
        if cursor is None or age is None:
            return cls(cursor, None)
        if isinstance(age, bool) or not isinstance(age, int) or age < 0:
            raise InvalidRequest([("maxAgeMs", "must be a non-negative integer")])
        try:
            return cls(cursor, _now() - age * MILLISECOND)
        except OverflowError:  # The age limit is too large to exclude any event.
            return cls(cursor, None)


def _parse_secret(delivery: Json) -> str:
    """Check that the delivery mode is supported, and return the client's secret."""
    if (mode := delivery.get("mode", "webhook")) != "webhook":
        raise Refusal("the delivery mode is not supported", UNSUPPORTED, feature="deliveryMode", value=mode)
    if not isinstance(delivery.get("secret"), str):
        raise InvalidRequest([("delivery/secret", "is required")])
    if contains_reference(delivery["secret"]):
        raise InvalidRequest([("delivery/secret", "cannot be a secret reference")])
    return str(delivery["secret"])


def _compute_expiry(milliseconds: object) -> datetime:
    """Return the expiry time for a requested TTL. A request for no expiry (null) gets the maximum TTL."""
    if milliseconds is None:
        milliseconds = LONGEST // MILLISECOND
    if isinstance(milliseconds, bool) or not isinstance(milliseconds, int):
        raise InvalidRequest([("ttlMs", "must be an integer or null")])
    granted = min(max(milliseconds, SHORTEST // MILLISECOND), LONGEST // MILLISECOND)
    return _now() + granted * MILLISECOND


def _now() -> datetime:
    return transactions.db_now(conf.current().DATABASE)


def _get_client_prefix(actor: Actor) -> str:
    return f"mcp/{hash_caller(actor)[:16]}/"


def _register_subscription(actor: Actor, key: Key, secret: str, expires_at: datetime) -> Endpoint:
    """Register an endpoint that is not yet subscribed to any events."""
    subscription_id = key.id(actor)
    return register_endpoint(
        actor,
        url=key.url,
        events=[],
        identity_ids=key.identity_ids,
        description=_get_client_prefix(actor) + subscription_id,
        secret=secret,
        signing=["v1"],
        headers=[{"name": "X-MCP-Subscription-Id", "value": subscription_id}],
        format=MCP,
        source=CURSOR_PREFIX + secrets.token_hex(16),
        ordering=NONE,
        policy_overrides=POLICY,
        expires_at=expires_at,
    ).endpoint


def _update_secret(actor: Actor, endpoint: Endpoint, secret: str) -> None:
    """Rotate the secret if it has changed. The previous secret also signs for one more hour."""
    keys = _load_config(endpoint).keys
    if not keys or keys[0].signing.key.text != secret:
        rotate_secret(actor, endpoint, secret=secret, signing=["v1"], overlap_hours=1)


# The MCP reasons for a failed verification request. Other errors map to `connection_refused`.
REASONS: Final = {
    "timeout": "timeout",
    "tls": "tls_error",
    "status_4xx": "http_4xx",
    "status_410": "http_4xx",
    "status_5xx": "http_5xx",
}


def _verify_url(actor: Actor, endpoint: Endpoint) -> None:
    """Check that the URL echoes a challenge.

    Otherwise, delete the endpoint if it is new and raise Refusal.
    """
    nonce = proof.new_challenge()
    with limit_waiting(actor, VERIFICATION_TIMEOUT_SECONDS):
        result = _send_control_message(_load_config(endpoint), {"type": "verification", "challenge": nonce})
    if result.ok and _echoes_challenge(result.body, nonce):
        return
    if not endpoint.events:
        delete_all(actor, [endpoint])
    reason = "challenge_failed" if result.ok else REASONS.get(result.error, "connection_refused")
    raise Refusal("the URL failed the verification challenge", CALLBACK_ERROR, reason=reason)


def _echoes_challenge(body: bytes, nonce: str) -> bool:
    try:
        found = json.loads(body)["challenge"]
    except (ValueError, RecursionError, LookupError, TypeError):
        return False
    return isinstance(found, str) and hmac.compare_digest(found.encode("utf-8", "replace"), nonce.encode())


def _send_control_message(config: EndpointConfig, payload: Json) -> AttemptResult:
    """Send a control message without retries, signed in the same way as the subscription's events."""
    message = Message(
        event_id=f"msg_{payload['type']}_{secrets.token_hex(16)}",
        event_type=payload["type"],
        content=Content(json.dumps(payload).encode()),
        attempt_id=format_id("att", new_token().int),
        number=1,
        timestamp=int(_now().timestamp()),
    )
    return https.send(
        proof.build_challenge_config(config.with_max_timeout(VERIFICATION_TIMEOUT_SECONDS)), message
    ).result


def _load_config(endpoint: Endpoint) -> EndpointConfig:
    found = load_configs(conf.current().DATABASE, [endpoint.pk]).get(endpoint.pk)
    if found is None:
        raise NotFound("subscription not found")
    return found
