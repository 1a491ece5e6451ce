"""The options and the token of a pull endpoint. Only a hash of the token is stored."""

import secrets
from collections.abc import Collection, Mapping
from hashlib import sha256
from typing import Any, Final

from ... import conf
from ...core.validation import InvalidValue
from ...db import transactions
from ...db.tenancy import load_partner_id
from ...exceptions import Conflict, PermissionDenied
from ...models import Endpoint
from ..access import audit
from ..access.actor import WEBHOOKS_MANAGE, Actor, require
from ..access.audit import locked_endpoint
from ..access.visible import find_forbidden_pending_types, require_event_access
from .change import change_endpoint
from .fields import ErrorCollector
from .owner import build_earlier_events_error, get_configuring_partner_id, would_block_earlier_events

TOKEN_PREFIX: Final = "whpull_"  # noqa: S105 - only a prefix
TOKEN_BYTES: Final = 32
# The `kind` of the actor that a token represents. It has no permissions.
CONSUMER: Final = "pull_token"

_REQUEST_OPTIONS: Final = ("url", "authentication", "receipts", "rate_limit", "batch")
# The fields that a consumer's request needs. `from_db()` expects them in the model's order.
_CONSUMER_FIELDS: Final = [
    field.attname
    for field in Endpoint._meta.concrete_fields
    if field.attname in {"id", "public_id", "kind", "tenant_id", "partner_id", "environment"}
]
# Every request of a consumer runs this query, which the ORM would take longer to build than to run.
_FIND_ENDPOINT: Final = f"""
    SELECT {", ".join(_CONSUMER_FIELDS)}
    FROM webhooks_app_endpoint
    WHERE public_id = %(id)s
        AND pull_token_sha256 = %(digest)s
        AND deleted_at IS NULL
"""


def clean_pull(value: object) -> bool:
    """Validate the flag that creates a pull endpoint."""
    if not isinstance(value, bool):
        raise InvalidValue("pull", "must be true or false")
    if value and not conf.current().PULL_ENDPOINTS:
        raise InvalidValue("pull", "is not available unless the operator turns on the setting PULL_ENDPOINTS")
    return value


def check_pull_options(values: Mapping[str, Any], errors: ErrorCollector) -> None:
    """Add an error for each validated option that makes sense only for requests to a URL."""
    for name in _REQUEST_OPTIONS:
        if values.get(name):
            errors.add(name, "does not apply to a pull endpoint")
    if any(header.get("secret") for header in values.get("headers") or ()):
        errors.add("headers", "must not be secret, because every pull would return their values")


def check_pull_schemes(schemes: Collection[str]) -> None:
    """Raise InvalidValue for a signature scheme that needs a URL."""
    if any(scheme.startswith("rfc9421") for scheme in schemes):
        raise InvalidValue(
            "signing", "cannot be an RFC 9421 scheme, because a pull endpoint has no URL to sign"
        )


def generate_token() -> tuple[str, str]:
    """Return a new token and the hash to store."""
    token = TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)
    return token, _hash_token(token)


def _hash_token(token: str) -> str:
    return sha256(token.encode()).hexdigest()


def find_token_endpoint(public_id: str, token: str) -> Endpoint | None:
    """Return the endpoint if the token is its current one."""
    if not public_id.isprintable():
        return None
    with transactions.open_cursor() as tx:
        tx.execute(_FIND_ENDPOINT, {"id": public_id, "digest": _hash_token(token)})
        row = tx.fetchone()
    return None if row is None else Endpoint.from_db(tx.alias, _CONSUMER_FIELDS, row)


def build_consumer(endpoint: Endpoint) -> Actor:
    """Return the actor that the endpoint's token represents."""
    owner_id = endpoint.tenant_id or endpoint.partner_id
    return Actor(CONSUMER, endpoint.public_id, endpoint.scope, owner_id, endpoint.environment)


def require_consumer(actor: Actor, endpoint: Endpoint) -> None:
    """Raise an ActionError unless this is a pull endpoint whose events the actor may take."""
    if (actor.kind, actor.id) == (CONSUMER, endpoint.public_id):
        return
    _require_reader(actor, endpoint)
    # Only an endpoint that a partner has configured withholds the events from before the tenant joined it.
    if get_configuring_partner_id(actor, endpoint.tenant_id) not in (None, endpoint.chosen_by_partner):
        raise PermissionDenied(
            "a partner can pull only from the endpoints that it has configured",
            fix="Use the endpoint's token, or rotate the token first.",
        )


def _require_reader(actor: Actor, endpoint: Endpoint) -> None:
    require(actor, WEBHOOKS_MANAGE)
    if not endpoint.pull:
        raise Conflict("the endpoint has a URL, to which its events are sent", code="not_pull_endpoint")
    require_event_access(actor, {*endpoint.events, *find_forbidden_pending_types(actor, endpoint)})


def rotate_token(actor: Actor, endpoint: Endpoint) -> str:
    """Replace a pull endpoint's token and return the new one. The old token stops working immediately.

    Raises:
        Conflict: The code is `not_pull_endpoint`, or `deliveries_pending` if the actor is a partner and some
            pending deliveries are for events from before the tenant joined that partner.
        NotFound: The endpoint is deleted or outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:manage` or permission to read the endpoint's events.
    """
    _require_reader(actor, endpoint)
    if would_block_earlier_events(actor, endpoint):
        raise build_earlier_events_error()
    token, digest = generate_token()
    with locked_endpoint(actor, endpoint) as (current, _):
        require_event_access(actor, current.events)
        now = transactions.db_now()
        # A partner that knows the token must lose its access when the tenant leaves.
        partner_id = get_configuring_partner_id(actor, current.tenant_id)
        if current.chosen_by_partner and current.tenant_id is not None:
            is_current = current.chosen_by_partner == load_partner_id(current.tenant_id)
            partner_id = current.chosen_by_partner if is_current else partner_id
        change_endpoint(current, now, {"pull_token_sha256": digest, "chosen_by_partner": partner_id})
        audit.record(actor, "webhook.token_rotated", current, now=now)
    return token
