"""The webhook mode of MCP Events (SEP-3415): a subscription is a webhook that its client keeps alive.

An MCP server written in Django gives `answer` the requests whose methods begin with `events/`. What it emits
reaches its subscribers like everybody else.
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
from ..actions.access.callers import caller_mark
from ..actions.access.quotas import waiting
from ..actions.access.visible import get_endpoint, require_reading, visible_deliveries
from ..actions.endpoints import proof
from ..actions.endpoints.fields import Faults, identity_ids
from ..actions.endpoints.register import register_endpoint
from ..actions.endpoints.secrets import rotate_secret
from ..actions.endpoints.update import EXPIRED, confirm, update_endpoint
from ..actions.jobs.recover import catch_up, count_catch_up
from ..core.envelope import timestamp
from ..core.formats import MCP, Content
from ..core.formats.mcp import CURSOR
from ..core.ids import format_id
from ..core.matching import GIVEN_UP, NONE
from ..core.states import DEAD, AttemptResult
from ..db import transactions
from ..destinations import https
from ..destinations.base import Message
from ..destinations.config import EndpointConfig, load_configs
from ..event_types import event_types, known_type
from ..event_types.schemas import promised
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
from ..pipeline.manual import LONGEST_WAIT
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
# A subscription may name the identities whose events it wants.
ARGUMENTS: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {"identityIds": {"type": "array", "items": {"type": "string"}}},
    "additionalProperties": False,
}
# Each time that one is kept alive is in the audit.
SHORTEST, LONGEST = timedelta(hours=1), timedelta(days=1)
MILLISECOND: Final = timedelta(milliseconds=1)
# For so long one that has lapsed is kept, unless its client needs the room.
RESUMABLE: Final = timedelta(days=7)
LAPSED: Final = Q(state__enabled=False, state__disabled_reason=EXPIRED)
# A client that calls again is alive; what a person has stopped, only a person lets go on.
_WHY: Final = EndpointState.DisabledReason
RESUMED: Final = frozenset({EXPIRED, _WHY.FAILING, _WHY.GONE, _WHY.CONSUMER})
# An answer 410 is about one event there, and 413, too.
RETRIED: Final = [status for status in range(300, 600) if status not in (410, 413)]
POLICY: Final = {"retried": RETRIED, "gone_disables": False, "breaker": False}


class Refusal(ActionError):
    """An error that the protocol has a code for, and `data` about it."""

    def __init__(self, message: str, rpc_code: int, **data: object) -> None:
        super().__init__(message)
        self.rpc_code, self.data = rpc_code, data


def list_types(actor: Actor, params: Json) -> dict[str, Any]:
    """Answer `events/list`: the registered event types, always in one page."""
    found = [
        {
            "name": each.name,
            "description": each.description,
            "delivery": ["webhook"],
            "inputSchema": ARGUMENTS,
            "payloadSchema": promised(each.schema, each.personal) if each.schema else {"type": "object"},
        }
        for each in event_types()
    ]
    return {**COMPLETE, "events": found}


def subscribe(actor: Actor, params: Json) -> dict[str, Any]:
    """Answer `events/subscribe`: begin a subscription, keep it alive, or resume it by its cursor.

    Nothing is sent before the URL has repeated a nonce, once for each client and URL.

    Raises ActionError: one of the classes in CODES, or a Refusal.
    """
    key, until, start = Key.of(params), _until(params.get("ttlMs")), Start.of(params)
    if known_type(key.name) is None:
        raise Refusal("there is no such event", NOT_FOUND, kind="event")
    secret = _secret(params["delivery"])
    require_reading(actor, [key.name])
    has_gap = start.cursor is not None and _has_missed_a_gap(actor, key)
    endpoint = _webhook(actor, key, secret=secret, until=until, cursor=start.cursor)
    has_skipped = _keep(actor, endpoint, {"events": [key.name], "expires_at": until}, start)
    return {
        **COMPLETE,
        "id": key.id(actor),
        "refreshBefore": timestamp(until),
        "cursor": endpoint.source or None,
        "truncated": has_gap or has_skipped or start.cursor not in (None, endpoint.source),
    }


def _has_missed_a_gap(actor: Actor, key: "Key") -> bool:
    """Whether a `gap` was given up in its turn since the subscription was last refreshed."""
    found = webhooks_of(actor, _prefix(actor) + key.id(actor)).first()
    if found is None or found.expires_at is None:
        return False
    # Edits by people move `updated_at` too; a refresh is at least SHORTEST before the expiry.
    refreshed = min(found.updated_at, found.expires_at - SHORTEST)
    dead = visible_deliveries(actor).filter(endpoint=found, state__in=sorted(each.value for each in DEAD))
    return dead.filter(finished_at__gt=refreshed, event__type=GIVEN_UP).exists()


def _webhook(actor: Actor, key: "Key", *, secret: str, until: datetime, cursor: str | None) -> Endpoint:
    """Find or make the webhook of a subscription, with this secret and a URL that has confirmed.

    One that has lapsed goes on only for a client that brings its cursor.
    """
    ours = webhooks_of(actor, _prefix(actor))
    named = ours.filter(description=_prefix(actor) + key.id(actor))
    delete_all(actor, ours.filter(LAPSED, state__disabled_at__lt=_now() - RESUMABLE))
    delete_all(actor, [each for each in named.filter(LAPSED) if each.source != cursor])
    register = partial(_register, actor, key, secret, until)
    try:
        endpoint, is_new = found_or_made(actor, named, register)
    except LimitReached:
        delete_all(actor, ours.filter(LAPSED).order_by("state__disabled_at")[:1])
        endpoint, is_new = found_or_made(actor, named, register)
    if not is_new:
        _rotate(actor, endpoint, secret)
    if not endpoint.events or endpoint.state.disabled_reason == EXPIRED:
        if not ours.filter(url=key.url, state__enabled=True).exclude(events=[]).exists():
            _verify(actor, endpoint)
        confirm(actor, endpoint, key.url, attempt=key.id(actor))
    return get_endpoint(actor, endpoint.public_id)


def _keep(actor: Actor, endpoint: Endpoint, changes: Json, start: "Start") -> bool:
    """Renew a subscription; one that was away gets what it has missed. Return whether some is skipped."""

    def unless_stopped_since(_: Endpoint, state: EndpointState) -> None:
        if not state.enabled and state.generation != endpoint.state.generation:
            raise Refusal("the subscription was disabled during this request; subscribe again", SERVER_ERROR)

    if endpoint.state.enabled:
        update_endpoint(actor, endpoint, changes, check=unless_stopped_since)
        return False
    if endpoint.state.disabled_reason not in RESUMED:
        raise Refusal("the subscription was stopped", FORBIDDEN, reason="stopped")
    try:
        total, has_skipped = count_catch_up(actor, endpoint, since=start.since)
    except InvalidRequest:  # too many: the protocol lets it go on from now
        total, has_skipped = None, True
    with transaction.atomic(using=conf.current().DATABASE):
        update_endpoint(actor, endpoint, {**changes, "enabled": True}, check=unless_stopped_since)
        if total is not None:
            catch_up(actor, endpoint, since=start.since, total=total)
    return has_skipped


def unsubscribe(actor: Actor, params: Json) -> dict[str, Any]:
    """Answer `events/unsubscribe`. Raises NotFound."""
    found = list(webhooks_of(actor, _prefix(actor) + Key.of(params).id(actor)))
    if not found:
        raise NotFound("there is no such subscription")
    delete_all(actor, found)
    return dict(COMPLETE)


def terminate(actor: Actor, reason: str) -> int:
    """End all subscriptions of a client that has lost its access, and tell it once; return how many.

    Each may take some seconds. Call it outside of a transaction.
    """
    found = list(webhooks_of(actor, _prefix(actor)))
    configs = [_config(each) for each in found if each.events and each.state.disabled_reason != EXPIRED]
    delete_all(actor, found)
    error = {"code": FORBIDDEN, "message": "Forbidden", "data": {"reason": reason}}
    for config in configs:
        _post(config, {"type": "terminated", "error": error})
    return len(found)


METHODS: Final[Mapping[str, Callable[[Actor, Json], dict[str, Any]]]] = {
    "events/list": list_types,
    "events/subscribe": subscribe,
    "events/unsubscribe": unsubscribe,
}


def answer(actor: Actor, request: Json) -> dict[str, Any]:
    """Answer a JSON-RPC request; never raises what is the caller's fault.

    Without the setting MCP_EVENTS there are no such methods.
    """
    reply = {"jsonrpc": "2.0", "id": request.get("id")}
    name = request.get("method")
    method = METHODS.get(name) if isinstance(name, str) else None
    if method is None or not conf.current().MCP_EVENTS:
        return {**reply, "error": {"code": METHOD_NOT_FOUND, "message": "Method not found"}}
    params = request.get("params") or {}
    try:
        if not isinstance(params, Mapping):
            raise InvalidRequest([("params", "must be an object")])
        return {**reply, "result": method(actor, params)}
    except Refusal as error:
        told = {"code": error.rpc_code, "message": error.told, "data": error.data}
    except ActionError as error:
        told = {"code": CODES.get(type(error), SERVER_ERROR), "message": error.told}
        if told["code"] == EXHAUSTED:
            told["data"] = {"limit": getattr(error, "limit", "subscriptions")}
    return {**reply, "error": told}


class Key(NamedTuple):
    """What a subscription is known by, beside its client. `identity_ids` None: it wants those of all."""

    url: str
    name: str
    identity_ids: list[str] | None

    @classmethod
    def of(cls, params: Json) -> "Key":
        """Read it from a request. Raises InvalidRequest."""
        name, arguments, delivery = (params.get(each) for each in ("name", "arguments", "delivery"))
        url = delivery.get("url") if isinstance(delivery, Mapping) else None
        arguments, faults = {} if arguments is None else arguments, Faults()
        if not isinstance(name, str):
            faults.add("name", "must be text")
        if not isinstance(url, str):
            faults.add("delivery/url", "must be text")
        if not isinstance(arguments, Mapping) or arguments.keys() - ARGUMENTS["properties"].keys():
            faults.add("arguments", "must fit the inputSchema of the event")
        else:
            found = faults.check(identity_ids, arguments.get("identityIds"))
        faults.finish()
        return cls(url, name, found)  # type: ignore[arg-type]

    def id(self, actor: Actor) -> str:
        """Return the id of this client's subscription."""
        text = json.dumps([caller_mark(actor), *self])
        return "sub_" + sha256(text.encode()).hexdigest()[:32]


class Start(NamedTuple):
    """Where a client wants to go on: at its cursor, but with no event from before `since`."""

    cursor: str | None
    since: datetime | None

    @classmethod
    def of(cls, params: Json) -> "Start":
        """Read it from a request. Raises InvalidRequest."""
        cursor, age = params.get("cursor"), params.get("maxAgeMs")
        if not isinstance(cursor, str | None):
            raise InvalidRequest([("cursor", "must be text or null")])
        if cursor is None or age is None:
            return cls(cursor, None)
        if isinstance(age, bool) or not isinstance(age, int) or age < 0:
            raise InvalidRequest([("maxAgeMs", "must be a whole number, 0 or more")])
        try:
            return cls(cursor, _now() - age * MILLISECOND)
        except OverflowError:  # older than any event
            return cls(cursor, None)


def _secret(delivery: Json) -> str:
    """Return the secret that a client brings, where it wants what there is."""
    if (mode := delivery.get("mode", "webhook")) != "webhook":
        raise Refusal("there is no such delivery mode here", UNSUPPORTED, feature="deliveryMode", value=mode)
    if not isinstance(delivery.get("secret"), str):
        raise InvalidRequest([("delivery/secret", "is required")])
    return str(delivery["secret"])


def _until(milliseconds: object) -> datetime:
    """Return until when a subscription is granted; null asks for one without an end, which nobody gets."""
    if milliseconds is None:
        milliseconds = LONGEST // MILLISECOND
    if isinstance(milliseconds, bool) or not isinstance(milliseconds, int):
        raise InvalidRequest([("ttlMs", "must be a whole number or null")])
    granted = min(max(milliseconds, SHORTEST // MILLISECOND), LONGEST // MILLISECOND)
    return _now() + granted * MILLISECOND


def _now() -> datetime:
    return transactions.db_now(conf.current().DATABASE)


def _prefix(actor: Actor) -> str:
    return f"mcp/{caller_mark(actor)[:16]}/"


def _register(actor: Actor, key: Key, secret: str, until: datetime) -> Endpoint:
    """Register a webhook that gets nothing yet."""
    subscription_id = key.id(actor)
    return register_endpoint(
        actor,
        url=key.url,
        events=[],
        identity_ids=key.identity_ids,
        description=_prefix(actor) + subscription_id,
        secret=secret,
        signing=["v1"],
        headers=[{"name": "X-MCP-Subscription-Id", "value": subscription_id}],
        format=MCP,
        source=CURSOR + secrets.token_hex(16),
        ordering=NONE,
        policy_overrides=POLICY,
        expires_at=until,
    ).endpoint


def _rotate(actor: Actor, endpoint: Endpoint, secret: str) -> None:
    """Take over a new secret; for an hour the one before signs, too."""
    keys = _config(endpoint).keys
    if not keys or keys[0].signing.key.text != secret:
        rotate_secret(actor, endpoint, secret=secret, signing=["v1"], overlap_hours=1)


# The protocol's words for why a URL could not be reached; the others are `connection_refused`.
REASONS: Final = {
    "timeout": "timeout",
    "tls": "tls_error",
    "status_4xx": "http_4xx",
    "status_410": "http_4xx",
    "status_5xx": "http_5xx",
}


def _verify(actor: Actor, endpoint: Endpoint) -> None:
    """Ask whoever runs the URL to repeat a nonce. Raises Refusal, and a new webhook is gone."""
    nonce = proof.new_challenge()
    with waiting(actor, LONGEST_WAIT):
        result = _post(_config(endpoint), {"type": "verification", "challenge": nonce})
    if result.ok and _repeats(result.body, nonce):
        return
    if not endpoint.events:
        delete_all(actor, [endpoint])
    reason = "challenge_failed" if result.ok else REASONS.get(result.error, "connection_refused")
    raise Refusal("the URL does not confirm that it wants events", CALLBACK_ERROR, reason=reason)


def _repeats(body: bytes, nonce: str) -> bool:
    try:
        found = json.loads(body)["challenge"]
    except (ValueError, RecursionError, LookupError, TypeError):
        return False
    return isinstance(found, str) and hmac.compare_digest(found.encode("utf-8", "replace"), nonce.encode())


def _post(config: EndpointConfig, told: Json) -> AttemptResult:
    """Send a message about a subscription, once, signed like its events."""
    message = Message(
        event_id=f"msg_{told['type']}_{secrets.token_hex(16)}",
        event_type=told["type"],
        content=Content(json.dumps(told).encode()),
        attempt_id=format_id("att", new_token().int),
        number=1,
        timestamp=int(_now().timestamp()),
    )
    return https.send(proof.listening(config.within(LONGEST_WAIT)), message).result


def _config(endpoint: Endpoint) -> EndpointConfig:
    found = load_configs(conf.current().DATABASE, [endpoint.pk]).get(endpoint.pk)
    if found is None:
        raise NotFound("there is no such subscription")
    return found
