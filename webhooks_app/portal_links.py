"""Create and revoke single-use links to the customer portal."""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from datetime import datetime
from types import EllipsisType
from typing import Literal, cast

from django.apps import apps
from django.contrib.auth import get_user_model
from django.db import router
from django.db.models import Model
from django.http import HttpRequest
from django.utils.functional import Promise
from django.views.decorators.debug import sensitive_variables

from .actions.access.actor import WEBHOOKS_READ
from .actions.access.portal_links import MAX_LIFETIME_SECONDS, revoke_link, revoke_personal_links
from .actions.access.portal_pages import create_link_to_page
from .actions.endpoints import fields
from .actions.python_caller import (
    SYSTEM_ACTOR,
    Reference,
    owner_id,
    resolve_id_argument,
    to_plain_value,
    use_argument_names,
)
from .conf.routing import PORTAL, is_included
from .db.schemas import get_schema
from .exceptions import ConfigurationError
from .scrubbing import protect_error_reports

__all__ = ["PortalLink", "create_portal_link", "revoke_portal_link", "revoke_portal_links"]


@dataclass(frozen=True, slots=True)
class PortalLink:
    """A link to the portal. The URL is a credential and cannot be retrieved again."""

    id: str
    url: str = field(repr=False)
    expires_at: datetime


@sensitive_variables()
def create_portal_link(
    tenant: Reference | EllipsisType = ...,
    *,
    partner: Reference | EllipsisType = ...,
    permissions: Collection[str] = (WEBHOOKS_READ,),
    expires_in: int = MAX_LIFETIME_SECONDS,
    environment: Literal["live", "test"] = "live",
    request: HttpRequest | None = None,
    page: str | Promise | None = None,
    account_name: str | Promise | None = None,
    user: Reference | EllipsisType = ...,
) -> PortalLink:
    """Create a link that opens the portal once, for one tenant or partner.

    Args:
        permissions: The default is read-only. Pass `["webhooks:manage"]` to allow changes.
        expires_in: Seconds until the link and its session expire, from 60 to 3600.
        request: Supplies the scheme and host if SITE_URL is not set. Without `request` and SITE_URL, the
            link's URL is only a path.
        page: The path of the portal page to open, such as `"deliveries/"`. The default is the endpoint list.
        account_name: The name that the portal shows for the tenant or partner.
        user: The user who will open the link, or that user's ID. The audit log attributes the link and the
            changes in its session to this user, and `revoke_portal_links()` can end the session.

    Raises:
        ConfigurationError: The portal is not in the URLconf, or URL_ARGUMENTS does not fit its prefix.
        InvalidRequest: An argument is invalid. This includes passing None for `tenant` or `partner`, and
            passing neither argument.
    """
    protect_error_reports()
    if not is_included(PORTAL):
        raise ConfigurationError(
            "The portal is not in the URLconf. "
            'Add path("webhooks/portal/", include("webhooks_app.portal.urls")).'
        )
    errors = fields.ErrorCollector()
    errors.check(fields.clean_environment, environment)
    errors.raise_if_any()
    with use_argument_names():
        link, url = create_link_to_page(
            replace(SYSTEM_ACTOR, environment=environment),
            request,
            page=_evaluate(page),
            tenant_id=owner_id("tenant", tenant),
            partner_id=owner_id("partner", partner),
            permissions=to_plain_value(permissions),
            expires_in=expires_in,
            account_name=_evaluate(account_name),
            user_id=None if user is ... else _resolve_user_id(user),
            user_schema=_find_user_schema(user),
        )
    return PortalLink(link.row.public_id, url, cast(datetime, link.row.expires_at))


def _resolve_user_id(user: Reference) -> str:
    """Return the user's ID. None becomes "", which is rejected like any other invalid ID."""
    return resolve_id_argument("user", user) or ""


def _find_user_schema(user: object) -> str | None:
    """With django-tenants, each schema can have a user with this key. A string is taken to be unique."""
    if isinstance(user, Model):
        model = user._meta.model
    elif isinstance(user, int) and apps.is_installed("django.contrib.auth"):
        model = get_user_model()
    else:
        return None
    return get_schema(model, router.db_for_write(model))


def _evaluate(value: str | Promise | None) -> str | None:
    """Evaluate a lazy string, such as a result of `reverse_lazy()`."""
    return str(value) if isinstance(value, Promise) else value


def revoke_portal_link(link: PortalLink | str) -> None:
    """Revoke a link, given as an object or an ID, and end the session that it opened.

    Raises:
        NotFound: The link does not exist.
    """
    protect_error_reports()
    revoke_link(SYSTEM_ACTOR, link.id if isinstance(link, PortalLink) else link)


def revoke_portal_links(*, user: Reference) -> int:
    """Revoke the links that were created for a user, end their sessions, and return their number.

    Raises:
        InvalidRequest: `user` is not a saved model instance or a valid ID.
    """
    protect_error_reports()
    return revoke_personal_links(SYSTEM_ACTOR, _resolve_user_id(user), _find_user_schema(user))
