"""The webhook mode of MCP Events (SEP-3415). Each subscription is an endpoint that its client refreshes.

MCP is the Model Context Protocol. In your MCP server, pass requests for the `events/*` methods to `answer()`.
Subscribers receive emitted events in the same way as other endpoints.

A subscription expires unless its client subscribes again, which is called a refresh. The client receives a
cursor, with which it can resume an expired subscription. The cursor is a random string, which the app stores
in the endpoint's `source` field. A `gap` notification is a message that tells the client that it has missed
events.
"""

import hmac
import json
import secrets
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple

from django.db import transaction
from django.db.models import Q

from .. import conf
from ..actions.access.actor import Actor
from ..actions.access.callers import hash_caller
from ..actions.access.quotas import limit_slow_operation
from ..actions.access.visible import get_endpoint, require_event_access, visible_deliveries
from ..actions.endpoints import url_verification
from ..actions.endpoints.fields import ErrorCollector, clean_identity_ids
from ..actions.endpoints.secrets import rotate_secret
from ..actions.endpoints.update import EXPIRED, confirm_url, update_endpoint
from ..actions.jobs.recover import catch_up, count_catch_up
from ..core.events.envelope import format_timestamp
from ..core.formats import MCP, Content
from ..core.formats.mcp import CURSOR_PREFIX
from ..core.ids import format_id
from ..core.matching.subscriptions import ATTEMPT_EXHAUSTED, NONE
from ..core.secrets.references import contains_reference
from ..core.states import UNDELIVERED_STATES, AttemptResult
from ..db import transactions
from ..db.sending_pause import check_sending_not_paused, find_pause_start
from ..destinations import https
from ..destinations.base import Message
from ..destinations.config import EndpointConfig, load_configs
from ..destinations.published_types import publish_event_type
from ..event_types import get_event_type, list_active_types
from ..exceptions import (
    ActionError,
    InvalidRequest,
    LimitReached,
    NotFound,
    PermissionDenied,
    TooManyRequests,
)
from ..models import Endpoint, EndpointState
from ..runtime.ids import new_lease_token
from ..scrubbing import protect_error_reports
from .webhooks import delete_endpoints, filter_by_description, get_or_create_endpoint, register_own_endpoint

__all__ = ["METHODS", "Refusal", "answer", "list_types", "subscribe", "terminate", "unsubscribe"]

type Json = Mapping[str, Any]

INVALID_PARAMS: Final = -32602
NOT_FOUND: Final = -32023
FORBIDDEN: Final = -32024
LIMIT_EXHAUSTED: Final = -32025
UNSUPPORTED: Final = -32026
CALLBACK_ERROR: Final = -32027
RPC_ERROR_CODES: Final = {
    InvalidRequest: INVALID_PARAMS,
    NotFound: NOT_FOUND,
    PermissionDenied: FORBIDDEN,
    LimitReached: LIMIT_EXHAUSTED,
    TooManyRequests: LIMIT_EXHAUSTED,
}
SERVER_ERROR: Final = -32000
METHOD_NOT_FOUND: Final = -32601

COMPLETE_RESULT: Final = {"resultType": "complete"}
# The JSON Schema of a subscription's arguments. A subscription can be limited to the events of specific
# identities (users or accounts within a tenant).
ARGUMENTS_SCHEMA: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {"identityIds": {"type": "array", "items": {"type": "string"}}},
    "additionalProperties": False,
}
# The bounds of a subscription's time to live. The minimum keeps clients from refreshing very often, because
# each refresh adds an entry to the audit log.
MIN_TTL, MAX_TTL = timedelta(hours=1), timedelta(days=1)
MILLISECOND: Final = timedelta(milliseconds=1)
# How long an expired subscription can be resumed. The subscription is deleted sooner if its client has
# reached the maximum number of endpoints and needs room for a new subscription.
RESUME_PERIOD: Final = timedelta(days=7)
IS_EXPIRED: Final = Q(state__enabled=False, state__disabled_reason=EXPIRED)
_Reason: Final = EndpointState.DisabledReason
# A refresh re-enables a subscription that was disabled for one of these reasons. A subscription that was
# disabled manually stays disabled.
RESUMABLE_REASONS: Final = frozenset({EXPIRED, _Reason.FAILING, _Reason.GONE, _Reason.CONSUMER})
# In MCP, the statuses 410 and 413 reject a single event. A delivery that gets either status is not retried,
# and 410 does not disable the endpoint.
RETRIED_STATUSES: Final = [status for status in range(300, 600) if status not in (410, 413)]
POLICY_OVERRIDES: Final = {"retried": RETRIED_STATUSES, "gone_disables": False, "breaker": False}
VERIFICATION_TIMEOUT_SECONDS: Final = 10.0


class Refusal(ActionError):
    """An error that `answer()` returns to the client, with an MCP error code and additional `data`."""

    def __init__(self, message: str, rpc_code: int, **data: object) -> None:
        super().__init__(message)
        self.rpc_code, self.data = rpc_code, data


def list_types(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `events/list`. The result contains all types that are not retired, and is not paginated."""
    protect_error_reports()
    events = [
        {
            "name": event_type.name,
            "description": event_type.description and str(event_type.description),
            "delivery": ["webhook"],
            "inputSchema": ARGUMENTS_SCHEMA,
            "payloadSchema": publish_event_type(event_type).sent_schema or {"type": "object"},
        }
        for event_type in list_active_types()
    ]
    return {**COMPLETE_RESULT, "events": events}


def subscribe(actor: Actor, params: Json) -> dict[str, Any]:
    """Handle `events/subscribe`, which creates or refreshes a subscription, or resumes it from a cursor.

    No events are sent until the URL is verified. The app sends a random challenge, which the receiver must
    return in its response. This happens once for each client and URL.

    Raises Refusal or one of the ActionError classes in RPC_ERROR_CODES.
    """
    protect_error_reports()
    key, expires_at, start = (
        SubscriptionKey.from_params(params),
        _compute_expiry(params.get("ttlMs")),
        ResumePosition.from_params(params),
    )
    if get_event_type(key.name) is None:
        raise Refusal("unknown event type", NOT_FOUND, kind="event")
    secret = _parse_secret(params["delivery"])
    require_event_access(actor, [key.name])
    has_gap = start.cursor is not None and _has_failed_gap_notification(actor, key)
    endpoint = _get_or_create_subscription(
        actor, key, secret=secret, expires_at=expires_at, cursor=start.cursor
    )
    has_skipped = _renew_subscription(
        actor, endpoint, {"events": [key.name], "expires_at": expires_at}, start
    )
    return {
        **COMPLETE_RESULT,
        "id": key.id(actor),
        "refreshBefore": format_timestamp(expires_at),
        "cursor": endpoint.source or None,
        "truncated": has_gap or has_skipped or start.cursor not in (None, endpoint.source),
    }


def _has_failed_gap_notification(actor: Actor, key: SubscriptionKey) -> bool:
    """Return whether the delivery of a `gap` notification has failed since the last refresh.

    The client then does not know that it missed events, so the refresh response must tell it.
    """
    endpoint = filter_by_description(actor, _get_client_prefix(actor) + key.id(actor)).first()
    if endpoint is None or endpoint.expires_at is None:
        return False
    # Estimate the time of the last refresh. `updated_at` can be later than that, because manual edits also
    # change it. However, the last refresh was at least MIN_TTL before the expiry.
    refreshed_at = min(endpoint.updated_at, endpoint.expires_at - MIN_TTL)
    failed_deliveries = visible_deliveries(actor).filter(
        endpoint=endpoint, state__in=sorted(each.value for each in UNDELIVERED_STATES)
    )
    return failed_deliveries.filter(finished_at__gt=refreshed_at, event__type=ATTEMPT_EXHAUSTED).exists()


def _get_or_create_subscription(
    actor: Actor, key: SubscriptionKey, *, secret: str, expires_at: datetime, cursor: str | None
) -> Endpoint:
    """Get or create a subscription's endpoint, update its secret and verify its URL.

    An expired subscription is resumed only if the client provides its cursor.
    """
    client_endpoints = filter_by_description(actor, _get_client_prefix(actor))
    matching = client_endpoints.filter(description=_get_client_prefix(actor) + key.id(actor))
    delete_endpoints(
        actor, client_endpoints.filter(IS_EXPIRED, state__disabled_at__lt=_now() - RESUME_PERIOD)
    )
    delete_endpoints(actor, [each for each in matching.filter(IS_EXPIRED) if each.source != cursor])
    register = partial(_register_subscription, actor, key, secret, expires_at)
    try:
        endpoint, is_new = get_or_create_endpoint(actor, matching, register)
    except LimitReached:
        delete_endpoints(actor, client_endpoints.filter(IS_EXPIRED).order_by("state__disabled_at")[:1])
        endpoint, is_new = get_or_create_endpoint(actor, matching, register)
    if not is_new:
        _update_secret(actor, endpoint, secret)
    # A new endpoint has no event types until its URL is verified. No challenge is needed if the client
    # already has an active subscription with the same URL.
    if not endpoint.events or endpoint.state.disabled_reason == EXPIRED:
        if not client_endpoints.filter(url=key.url, state__enabled=True).exclude(events=[]).exists():
            _verify_url(actor, endpoint)
        confirm_url(actor, endpoint, key.url, attempt=key.id(actor))
    return get_endpoint(actor, endpoint.public_id)


def _renew_subscription(actor: Actor, endpoint: Endpoint, changes: Json, start: ResumePosition) -> bool:
    """Renew a subscription and recover the events that it missed. Return whether any were skipped."""

    def check_not_disabled(_: Endpoint, state: EndpointState) -> None:
        # `generation` is a counter that increases when the endpoint's health is reset. A different value
        # means that the endpoint's state has changed since this request loaded the endpoint.
        if not state.enabled and state.generation != endpoint.state.generation:
            raise Refusal("the subscription was disabled during this request; subscribe again", SERVER_ERROR)

    if endpoint.state.enabled:
        update_endpoint(actor, endpoint, changes, check=check_not_disabled)
        return False
    if endpoint.state.disabled_reason not in RESUMABLE_REASONS:
        raise Refusal(
            "the subscription was stopped; ask the administrator to enable it", FORBIDDEN, reason="stopped"
        )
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
    protect_error_reports()
    endpoints = list(
        filter_by_description(
            actor, _get_client_prefix(actor) + SubscriptionKey.from_params(params).id(actor)
        )
    )
    if not endpoints:
        raise NotFound("subscription not found")
    delete_endpoints(actor, endpoints)
    return dict(COMPLETE_RESULT)


def terminate(actor: Actor, reason: str) -> int:
    """Delete all subscriptions of a client that has lost access, and return their number.

    Unless all sending is paused, each active subscription is notified once, which can take several seconds.
    Call this outside of transactions.
    """
    protect_error_reports()
    endpoints = list(filter_by_description(actor, _get_client_prefix(actor)))
    configs = [
        _load_config(each) for each in endpoints if each.events and each.state.disabled_reason != EXPIRED
    ]
    delete_endpoints(actor, endpoints)
    error = {"code": FORBIDDEN, "message": "Forbidden", "data": {"reason": reason}}
    for config in configs:
        if find_pause_start():
            break
        _send_control_message(config, {"type": "terminated", "error": error})
    return len(endpoints)


METHODS: Final[Mapping[str, Callable[[Actor, Json], dict[str, Any]]]] = {
    "events/list": list_types,
    "events/subscribe": subscribe,
    "events/unsubscribe": unsubscribe,
}


def answer(actor: Actor, request: Json) -> dict[str, Any]:
    """Return the response to a JSON-RPC request. Client errors become error responses.

    Unless the MCP_EVENTS setting is enabled, every method returns "Method not found".
    """
    protect_error_reports()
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
        payload = {"code": RPC_ERROR_CODES.get(type(error), SERVER_ERROR), "message": error.full_message}
        if payload["code"] == LIMIT_EXHAUSTED:
            payload["data"] = {"limit": getattr(error, "limit", "subscriptions")}
    return {**response, "error": payload}


class SubscriptionKey(NamedTuple):
    """The values that identify one of a client's subscriptions. `identity_ids=None` means all identities."""

    url: str
    name: str
    identity_ids: list[str] | None

    @classmethod
    def from_params(cls, params: Json) -> SubscriptionKey:
        """Parse the request parameters. Raises InvalidRequest."""
        name, arguments, delivery = (params.get(each) for each in ("name", "arguments", "delivery"))
        url = delivery.get("url") if isinstance(delivery, Mapping) else None
        arguments, errors = {} if arguments is None else arguments, ErrorCollector()
        if not isinstance(name, str):
            errors.add("name", "must be a string")
        if not isinstance(url, str):
            errors.add("delivery/url", "must be a string")
        if not isinstance(arguments, Mapping) or arguments.keys() - ARGUMENTS_SCHEMA["properties"].keys():
            errors.add("arguments", "must match the inputSchema of the event")
        else:
            identity_ids = errors.check(clean_identity_ids, arguments.get("identityIds"))
        errors.raise_if_any()
        return cls(url, name, identity_ids)  # type: ignore[arg-type]

    def id(self, actor: Actor) -> str:
        """Return the ID of this client's subscription."""
        text = json.dumps([hash_caller(actor), *self])
        return "sub_" + sha256(text.encode()).hexdigest()[:32]


class ResumePosition(NamedTuple):
    """The cursor from which a client resumes. Events older than `since` are skipped."""

    cursor: str | None
    since: datetime | None

    @classmethod
    def from_params(cls, params: Json) -> ResumePosition:
        """Parse the request parameters. Raises InvalidRequest."""
        cursor, max_age_ms = params.get("cursor"), params.get("maxAgeMs")
        if not isinstance(cursor, str | None):
            raise InvalidRequest([("cursor", "must be a string or null")])
        if cursor is None or max_age_ms is None:
            return cls(cursor, None)
        if isinstance(max_age_ms, bool) or not isinstance(max_age_ms, int) or max_age_ms < 0:
            raise InvalidRequest([("maxAgeMs", "must be a non-negative integer")])
        try:
            return cls(cursor, _now() - max_age_ms * MILLISECOND)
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


def _compute_expiry(ttl_ms: object) -> datetime:
    """Return the expiry time for a requested TTL. A request for no expiry (null) gets the maximum TTL."""
    if ttl_ms is None:
        ttl_ms = MAX_TTL // MILLISECOND
    if isinstance(ttl_ms, bool) or not isinstance(ttl_ms, int):
        raise InvalidRequest([("ttlMs", "must be an integer or null")])
    granted_ms = min(max(ttl_ms, MIN_TTL // MILLISECOND), MAX_TTL // MILLISECOND)
    return _now() + granted_ms * MILLISECOND


def _now() -> datetime:
    return transactions.db_now()


def _get_client_prefix(actor: Actor) -> str:
    """Return the prefix of the endpoint descriptions that identify this client's subscriptions."""
    return f"mcp/{hash_caller(actor)[:16]}/"


def _register_subscription(actor: Actor, key: SubscriptionKey, secret: str, expires_at: datetime) -> Endpoint:
    """Register an endpoint that is not yet subscribed to any events."""
    subscription_id = key.id(actor)
    return register_own_endpoint(
        actor,
        {
            "url": key.url,
            "events": [],
            "identity_ids": key.identity_ids,
            "description": _get_client_prefix(actor) + subscription_id,
            "secret": secret,
            "signing": ["v1"],
            "headers": [{"name": "X-MCP-Subscription-Id", "value": subscription_id}],
            "format": MCP,
            "source": CURSOR_PREFIX + secrets.token_hex(16),
            "ordering": NONE,
            "policy_overrides": POLICY_OVERRIDES,
            "expires_at": expires_at,
        },
    )


def _update_secret(actor: Actor, endpoint: Endpoint, secret: str) -> None:
    """Rotate the secret if it has changed. For one hour, requests are also signed with the old secret."""
    keys = _load_config(endpoint).keys
    if not keys or keys[0].signing.key.text != secret:
        rotate_secret(actor, endpoint, secret=secret, signing=["v1"], overlap_hours=1)


# The MCP reasons for a failed verification request. Other errors map to `connection_refused`.
VERIFICATION_FAILURE_REASONS: Final = {
    "timeout": "timeout",
    "tls": "tls_error",
    "status_4xx": "http_4xx",
    "status_410": "http_4xx",
    "status_5xx": "http_5xx",
}


def _verify_url(actor: Actor, endpoint: Endpoint) -> None:
    """Check that the receiver returns a random challenge in its response.

    If the check fails, raise Refusal. A new endpoint is also deleted.
    """
    check_sending_not_paused()
    nonce = url_verification.new_challenge()
    with limit_slow_operation(actor, VERIFICATION_TIMEOUT_SECONDS):
        result = _send_control_message(_load_config(endpoint), {"type": "verification", "challenge": nonce})
    if result.ok and _echoes_challenge(result.withheld_body or result.body, nonce):
        return
    if not endpoint.events:
        delete_endpoints(actor, [endpoint])
    reason = (
        "challenge_failed"
        if result.ok
        else VERIFICATION_FAILURE_REASONS.get(result.error, "connection_refused")
    )
    raise Refusal("the URL failed the verification challenge", CALLBACK_ERROR, reason=reason)


def _echoes_challenge(body: bytes, nonce: str) -> bool:
    try:
        returned = json.loads(body)["challenge"]
    except ValueError, RecursionError, LookupError, TypeError:
        return False
    return isinstance(returned, str) and hmac.compare_digest(
        returned.encode("utf-8", "replace"), nonce.encode()
    )


def _send_control_message(config: EndpointConfig, payload: Json) -> AttemptResult:
    """Send a control message without retries, signed in the same way as the subscription's events."""
    message = Message(
        event_id=f"msg_{payload['type']}_{secrets.token_hex(16)}",
        event_type=payload["type"],
        content=Content(json.dumps(payload).encode()),
        attempt_id=format_id("att", new_lease_token().int),
        number=1,
        timestamp=int(_now().timestamp()),
    )
    return https.send(
        url_verification.build_challenge_config(config.with_max_timeout(VERIFICATION_TIMEOUT_SECONDS)),
        message,
    ).result


def _load_config(endpoint: Endpoint) -> EndpointConfig:
    config = load_configs(conf.current().DATABASE, [endpoint.pk]).get(endpoint.pk)
    if config is None:
        raise NotFound("subscription not found")
    return config
