"""Single-use links that open a portal session of at most one hour, without a login in the project.

The portal is the set of pages on which customers manage their endpoints. A link is stored as an `ApiKey` row
that only opens the portal, so links are listed and revoked like API keys.

A link and its session depend on the link's creator. If an API key created the link, they work only while that
key has access to the link's tenant or partner. If a staff user created the link, they work only while that
user is active. A link without a creator never works.

A *personal* link is one that the project's code has created for one of its users. That user counts as the
link's creator, and is the actor of its session.
"""

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final, cast

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import transaction
from django.db.models import Q

from ... import conf
from ...core.ids import parse_id
from ...core.text.readable import make_readable
from ...core.text.trimming import trim
from ...core.validation import InvalidValue
from ...db import transactions
from ...exceptions import NotFound
from ...models import ApiKey
from ...runtime.ids import new_id
from ..endpoints.fields import MAX_ID_LENGTH, ErrorCollector, clean_text
from ..endpoints.owner import resolve_owner
from ..endpoints.trimming import log_padded_id
from . import audit
from .actor import (
    EVENTS_WRITE,
    WEBHOOKS_MANAGE,
    WEBHOOKS_READ,
    Actor,
    get_django_permissions,
    require,
    require_django_permissions,
)
from .api_keys import (
    LINK_PREFIX,
    TOKEN_BYTES,
    build_key_actor,
    hash_token,
    select_active_keys,
    select_active_links,
)
from .staff import get_shared_user

PREFIX: Final = LINK_PREFIX
# The cookie that holds the secret of a link's session.
SESSION_COOKIE: Final = "webhooks_portal"
MAX_LIFETIME_SECONDS: Final = 3600
# A link's name in the list of API keys. If the link has an account name, that follows after a colon.
_NAME: Final = "Portal"
MAX_ACCOUNT_NAME_LENGTH: Final = 90
# The kind of actor that the user of a personal link is.
_USER_KIND: Final = "user"


@dataclass(frozen=True, slots=True)
class Link:
    """A new portal link. Its `token` cannot be retrieved again."""

    row: ApiKey
    token: str = field(repr=False)


def create_link(
    actor: Actor,
    *,
    tenant_id: str | None = None,
    partner_id: str | None = None,
    permissions: Sequence[str] = (WEBHOOKS_READ,),
    expires_in: int = MAX_LIFETIME_SECONDS,
    account_name: str | None = None,
    user_id: str | None = None,
    user_schema: str | None = None,
) -> Link:
    """Create a portal link for a tenant or partner. By default, it is for the actor's own tenant or partner.

    Args:
        permissions: A subset of the actor's permissions, excluding `events:write`.
        expires_in: The lifetime of the link and its session in seconds, at most an hour. It is shortened if
            the actor's API key expires sooner.
        account_name: The name that the portal shows for the tenant or partner. A long name is shortened.
        user_id: Makes the link personal. It is not verified, so only the project's own code may pass it.
        user_schema: The schema of django-tenants in which `user_id` is unique, if others can reuse it.

    Raises:
        InvalidRequest: One or more values are invalid.
        NotFound: The tenant or partner is outside the actor's scope.
        PermissionDenied: The actor lacks `webhooks:manage`, or is a staff user who lacks a Django permission
            that corresponds to one of the link's permissions.
    """
    require(actor, WEBHOOKS_MANAGE)
    errors = ErrorCollector()
    owner = errors.check(resolve_owner, actor, tenant_id, partner_id) or {}
    if (
        isinstance(expires_in, bool)
        or not isinstance(expires_in, int)
        or not 60 <= expires_in <= MAX_LIFETIME_SECONDS
    ):
        errors.add("expires_in", f"must be a whole number from 60 to {MAX_LIFETIME_SECONDS}")
    errors.check(_check_permissions, actor, permissions)
    if user_id is not None:
        errors.check(_check_user_id, user_id)
    link_name = errors.check(_build_name, account_name)
    scope = next((name for name in ("tenant", "partner") if owner.get(f"{name}_id")), "")
    if owner and not scope:
        errors.add("tenant_id", "is required, because a portal link must be for one tenant or partner")
    errors.raise_if_any()
    require_django_permissions(
        actor, {name for permission in permissions for name in get_django_permissions(permission)}
    )
    token = secrets.token_urlsafe(TOKEN_BYTES)
    with transaction.atomic(using=conf.current().DATABASE):
        now = transactions.db_now()
        expires_at = now + timedelta(seconds=expires_in)
        creator_key = (
            select_active_keys(now).filter(public_id=actor.id).first() if actor.kind == "key" else None
        )
        if creator_key is not None and creator_key.expires_at is not None:
            expires_at = min(expires_at, creator_key.expires_at)
        row = ApiKey.objects.create(
            public_id=new_id(PREFIX),
            name=link_name or _NAME,
            sha256=hash_token(f"link:{token}"),
            scope=scope,
            scope_id=owner[f"{scope}_id"],
            environment=actor.environment or "live",
            permissions=sorted(set(permissions)),
            created_at=now,
            expires_at=expires_at,
            creator_kind=actor.kind if user_id is None else _USER_KIND,
            creator_id=actor.id if user_id is None else user_id,
            creator_schema=user_schema,
            is_personal=user_id is not None,
        )
        details = {"scope": row.scope, "permissions": row.permissions}
        entry = audit.record(actor, "portal_link.created", row, details=details, now=now)
        if user_id is not None:
            # The entry is recorded for `actor` first, so that the tenant's storage quota cannot block a link.
            entry.actor_kind = _USER_KIND
            entry.actor_id = user_id
            entry.details["personal"] = True
            entry.save(update_fields=["actor_kind", "actor_id", "details"])
    log_padded_id(scope, row.scope_id)
    return Link(row, token)


def _check_user_id(user_id: object) -> None:
    clean_text("user", user_id, at_most=MAX_ID_LENGTH)


def _build_name(account_name: object) -> str:
    if not isinstance(account_name, str | None):
        raise InvalidValue("account_name", "must be a string")
    text = make_readable(trim(account_name or ""))
    if len(text) > MAX_ACCOUNT_NAME_LENGTH:
        text = f"{text[: MAX_ACCOUNT_NAME_LENGTH - 1]}…"
    return f"{_NAME}: {text}" if text else _NAME


def _check_permissions(actor: Actor, permissions: object) -> None:
    if not isinstance(permissions, list | tuple) or not permissions:
        raise InvalidValue("permissions", 'must be a list such as ["webhooks:manage"]')
    for index, name in enumerate(permissions):
        path = f"permissions/{index}"
        if name == EVENTS_WRITE:
            raise InvalidValue(path, "must not be events:write, because a portal link cannot create events")
        if not isinstance(name, str) or not (actor.may(name) or actor.is_operator):
            raise InvalidValue(path, "must be a permission that you have yourself")


def revoke_link(actor: Actor, public_id: str) -> None:
    """Revoke a link and end its session immediately.

    Raises:
        NotFound: The link does not exist or is outside the actor's scope (`portal_link_not_found`).
        PermissionDenied: The actor lacks `webhooks:manage`.
    """
    require(actor, WEBHOOKS_MANAGE)
    rows = ApiKey.objects.filter(public_id__startswith=f"{PREFIX}_")
    row = rows.filter(public_id=public_id).first() if parse_id(PREFIX, public_id) is not None else None
    if row is None or not _is_in_scope(actor, row):
        raise NotFound("there is no such link", code="portal_link_not_found")
    with transaction.atomic(using=conf.current().DATABASE):
        now = transactions.db_now()
        if rows.filter(pk=row.pk, revoked_at__isnull=True).update(revoked_at=now):
            audit.record(actor, "portal_link.revoked", row, now=now)


def revoke_personal_links(actor: Actor, user_id: str, user_schema: str | None = None) -> int:
    """Revoke a user's personal links, end their sessions, and return their number.

    Raises:
        InvalidRequest: The ID is invalid.
    """
    errors = ErrorCollector()
    errors.check(_check_user_id, user_id)
    errors.raise_if_any()
    links = select_active_links(transactions.db_now())
    personal_links = links.filter(creator_id=user_id, is_personal=True)
    if user_schema is not None:  # A link whose schema is unknown may be this user's.
        personal_links = personal_links.filter(Q(creator_schema=user_schema) | Q(creator_schema=None))
    public_ids = list(personal_links.values_list("public_id", flat=True))
    # A link without a creator may be this user's too. It is rejected here, but the process that created it
    # during an upgrade would accept it.
    for public_id in [*public_ids, *links.filter(creator_id=None).values_list("public_id", flat=True)]:
        revoke_link(actor, public_id)
    return len(public_ids)


def _is_in_scope(actor: Actor, row: ApiKey) -> bool:
    """Return whether the link's owner and environment are within the actor's scope."""
    if actor.environment not in (None, row.environment):
        return False
    tenant_id, partner_id = (row.scope_id, None) if row.scope == "tenant" else (None, row.scope_id)
    try:
        resolve_owner(actor, tenant_id, partner_id)
    except NotFound:
        return False
    return True


def _find_valid_link(credential: str) -> ApiKey | None:
    """Return the link for a token or session secret, unless the link or its creator has lost access."""
    now = transactions.db_now()
    link = select_active_links(now).filter(sha256=hash_token(credential)).first()
    if link is None or link.creator_id is None:
        return None
    # Revoking a key also revokes its links, but that misses a link that the key is creating at that moment. A
    # key can also be deleted. The creator's key is therefore checked every time the link is used.
    if parse_id("key", link.creator_id) is not None:
        creator_key = select_active_keys(now).filter(public_id=link.creator_id).first()
        if creator_key is None or not _is_in_scope(build_key_actor(creator_key), link):
            return None
    if link.creator_kind == "staff" and not _is_active_user(link.creator_id):
        return None
    return link


def _is_active_user(user_id: str) -> bool:
    try:
        return bool(get_shared_user(user_id).is_active)
    except ObjectDoesNotExist, ValidationError, ValueError:
        # ACTOR_RESOLVER can return staff actors that are not Django users.
        return conf.current().ACTOR_RESOLVER is not None


def redeem_link(token: str) -> str | None:
    """Redeem a link and return the secret of its session, or None if the link is no longer valid.

    If two requests redeem the same link concurrently, only one succeeds.
    """
    link = _find_valid_link(f"link:{token}")
    if link is None:
        return None
    secret = secrets.token_urlsafe(TOKEN_BYTES)
    # The session's hash replaces the token's hash, so the token cannot be used again.
    unredeemed = ApiKey.objects.filter(pk=link.pk, sha256=link.sha256)
    return secret if unredeemed.update(sha256=hash_token(f"session:{secret}")) else None


def find_session_link(secret: str) -> ApiKey | None:
    """Return the link that started a session, even if the session has ended. This grants no access."""
    return ApiKey.objects.filter(sha256=hash_token(f"session:{secret}")).first()


def get_session_actor(secret: str) -> Actor | None:
    """Return the actor for a portal session, or None if the session has ended."""
    row = _find_valid_link(f"session:{secret}")
    if row is None:
        return None
    return Actor(
        _USER_KIND if row.is_personal else "portal",
        cast(str, row.creator_id) if row.is_personal else row.public_id,
        row.scope,
        row.scope_id,
        environment=row.environment,
        permissions=frozenset(row.permissions),
        account_name=row.name.partition(": ")[2],
    )
