"""Create, revoke and authenticate REST API keys. Only a hash of each key is stored."""

import hashlib
import re
import secrets
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.db import DatabaseError, transaction
from django.db.models import Q, QuerySet
from django.utils import timezone

from ... import conf
from ...core.validation import InvalidValue
from ...db import transactions
from ...db.callbacks import savepoint_if_atomic
from ...models import ApiKey
from ...runtime.ids import new_id
from ..endpoints import fields
from ..endpoints.fields import MAX_ID_LENGTH, ErrorCollector
from ..endpoints.trimming import log_padded_id
from . import audit
from .actor import SCOPES, Actor, get_django_permissions, require_django_permissions, require_operator
from .visible import get_api_key

# Portal links are also stored as `ApiKey` rows. Their public IDs have this prefix instead of `key`.
LINK_PREFIX = "ptl"
TOKEN_BYTES = 32
MAX_PERMISSIONS = 50
# Update `last_used_at` at most this often, to avoid a write on every request.
LAST_USED_UPDATE_INTERVAL = timedelta(minutes=1)

_PERMISSION_PATTERN = re.compile(r"[a-z][a-z0-9_]*:[a-z][a-z0-9_]*")
_KEY_PATTERN = re.compile(r"key_[0-9A-Z]{26}_[A-Za-z0-9_-]{43}")


@dataclass(frozen=True, slots=True)
class CreatedKey:
    """A new API key. `key` is the bearer token, which cannot be retrieved again."""

    api_key: ApiKey
    key: str = field(repr=False)


def create_api_key(
    actor: Actor,
    *,
    scope: str,
    scope_id: str | None = None,
    permissions: Sequence[str] = (),
    environment: str = "live",
    name: str = "",
    expires_at: datetime | None = None,
) -> CreatedKey:
    """Create an API key for a tenant, a partner or the platform.

    Args:
        permissions: API permissions such as `events:write` or `webhooks:manage`, and any custom permissions
            that sensitive event types require. By default, the key has no permissions.
        expires_at: An aware datetime in the future, or None for a key that never expires.

    Raises:
        InvalidRequest: One or more values are invalid.
        PermissionDenied: The actor is not an operator, or is a staff user who lacks a Django permission that
            corresponds to one of the key's permissions.
    """
    require_operator(actor)
    errors = ErrorCollector()
    errors.check(_validate_scope, scope, scope_id)
    granted_permissions = errors.check(_clean_permissions, permissions)
    errors.check(fields.clean_environment, environment)
    errors.check(_validate_name, name)
    errors.check(_validate_expiry, expires_at)
    errors.raise_if_any()
    require_django_permissions(
        actor,
        {name for permission in granted_permissions or () for name in get_django_permissions(permission)},
    )
    public_id = new_id("key")
    key = f"{public_id}_{secrets.token_urlsafe(TOKEN_BYTES)}"
    with transaction.atomic(using=conf.current().DATABASE):
        now = transactions.db_now()
        row = ApiKey.objects.create(
            public_id=public_id,
            name=name,
            sha256=hash_token(key),
            scope=scope,
            scope_id=scope_id,
            environment=environment,
            permissions=granted_permissions,
            created_at=now,
            expires_at=expires_at,
        )
        details = {"scope": scope, "permissions": row.permissions, "environment": environment}
        audit.record(actor, "api_key.created", row, details=details, now=now)
    log_padded_id(scope, scope_id)
    return CreatedKey(row, key)


def revoke_api_key(actor: Actor, public_id: str) -> ApiKey:
    """Permanently revoke a key and the portal links that it created. Revoking it again has no effect.

    Raises:
        NotFound: The key does not exist or is outside the actor's scope.
        PermissionDenied: The actor is not an operator.
    """
    require_operator(actor)
    alias = conf.current().DATABASE
    row = get_api_key(actor, public_id)
    with transaction.atomic(using=alias):
        now = transactions.db_now()
        if ApiKey.objects.filter(pk=row.pk, revoked_at__isnull=True).update(revoked_at=now):
            audit.record(actor, "api_key.revoked", row, now=now)
            links = select_active_links(now).filter(creator_id=row.public_id)
            for link in links.select_for_update().order_by("pk"):
                link.revoked_at = now
                link.save(using=alias, update_fields=["revoked_at"])
                audit.record(actor, "portal_link.revoked", link, now=now)
    row.refresh_from_db(using=alias)
    return row


def authenticate(key: str, *, request_id: str = "") -> Actor | None:
    """Return the actor for a bearer token, or None if the token is unknown, revoked or expired.

    The lookup uses the hash of a random token, so its timing reveals nothing about other tokens.
    """
    if not _KEY_PATTERN.fullmatch(key):
        return None
    now = transactions.db_now()
    row = select_active_keys(now).filter(sha256=hash_token(key)).first()
    if row is None:
        return None
    if row.last_used_at is None or row.last_used_at < now - LAST_USED_UPDATE_INTERVAL:
        # Reads and metrics must keep working while the database rejects writes.
        with suppress(DatabaseError), savepoint_if_atomic(conf.current().DATABASE):
            ApiKey.objects.filter(pk=row.pk).update(last_used_at=now)
    return build_key_actor(row, request_id=request_id)


def select_active_keys(now: datetime) -> QuerySet[ApiKey]:
    """Return the keys and portal links that are neither revoked nor expired."""
    unexpired = Q(expires_at__isnull=True) | Q(expires_at__gt=now)
    return ApiKey.objects.filter(unexpired, revoked_at__isnull=True)


def select_active_links(now: datetime) -> QuerySet[ApiKey]:
    """Return the portal links that are neither revoked nor expired."""
    return select_active_keys(now).filter(public_id__startswith=f"{LINK_PREFIX}_")


def build_key_actor(row: ApiKey, *, request_id: str = "") -> Actor:
    """Return the actor that an API key represents."""
    return Actor(
        kind="key",
        id=row.public_id,
        scope=row.scope,
        scope_id=row.scope_id,
        environment=row.environment,
        permissions=frozenset(row.permissions),
        request_id=request_id,
    )


def hash_token(key: str) -> str:
    """Return the SHA-256 hash that is stored for a token."""
    return hashlib.sha256(key.encode()).hexdigest()


def _validate_scope(scope: object, scope_id: object) -> None:
    if scope not in SCOPES:
        raise InvalidValue("scope", f"must be one of {', '.join(SCOPES)}")
    if scope == "platform" and scope_id is not None:
        raise InvalidValue("scope_id", "must be omitted for the platform scope")
    if scope != "platform":
        if scope_id is None:
            raise InvalidValue("scope_id", f"is required for the {scope} scope")
        fields.clean_text("scope_id", scope_id, at_most=MAX_ID_LENGTH)


def _clean_permissions(permissions: object) -> list[str]:
    if not isinstance(permissions, list | tuple | set | frozenset) or len(permissions) > MAX_PERMISSIONS:
        raise InvalidValue("permissions", f"must be a list of at most {MAX_PERMISSIONS} names")
    for name in permissions:
        if not isinstance(name, str) or len(name) > MAX_ID_LENGTH or not _PERMISSION_PATTERN.fullmatch(name):
            raise InvalidValue("permissions", "must contain names such as webhooks:manage")
    return sorted(set(permissions))


def _validate_name(name: object) -> None:
    fields.clean_text("name", name, at_least=0, at_most=100)


def _validate_expiry(value: object) -> None:
    if value is None:
        return
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise InvalidValue("expires_at", "must be a date and time with a time zone")
    if value <= timezone.now():
        raise InvalidValue("expires_at", "must be in the future")
