"""Authenticate API requests with ACTOR_RESOLVER, an API key or a staff session, in that order.

Each method produces an `Actor`, which describes the caller's scope and permissions.
"""

from copy import copy
from dataclasses import replace
from typing import Any, Final

from django.contrib.auth.models import AnonymousUser
from django.http import HttpRequest, QueryDict
from rest_framework.authentication import BaseAuthentication, CSRFCheck
from rest_framework.exceptions import AuthenticationFailed
from rest_framework.request import Request

from ..actions.access.actor import Actor, staff_actor
from ..actions.access.api_keys import authenticate
from ..actions.access.callers import resolve_actor
from ..conf.routing import is_foreign_prefix
from .admin_sites import has_admin_access
from .exceptions import ApiError

BEARER_CHALLENGE: Final = 'Bearer realm="webhooks"'
# RFC 6750, section 3: the challenge includes an error code only if the request had credentials.
INVALID_TOKEN_CHALLENGE: Final = f'{BEARER_CHALLENGE}, error="invalid_token"'

# Authorization schemes that a browser can attach to a cross-site request ("" means no header). Another site
# cannot make the browser add a bearer token.
_BROWSER_AUTH_SCHEMES: Final = frozenset({"", "basic", "digest", "negotiate", "ntlm"})
# Sec-Fetch-Site values of requests that come from another origin (W3C Fetch Metadata).
_CROSS_ORIGIN_FETCH_SITES: Final = frozenset({"cross-site", "same-site"})

UserAndActor = tuple[Any, Actor]


class _Authentication(BaseAuthentication):
    """Base class that sets `request.auth` to the Actor and `request.user` to the Django user, if any."""

    def authenticate(self, request: Request) -> UserAndActor | None:
        """Return the user and actor, or None if the request does not use this type of credentials.

        Invalid credentials raise an exception.
        """
        django_request: HttpRequest = request._request
        user_and_actor = self.identify(django_request)
        if user_and_actor is None:
            return None
        user, actor = user_and_actor
        return user, replace(actor, request_id=getattr(django_request, "request_id", ""))

    def authenticate_header(self, request: Request) -> str:
        """Return the WWW-Authenticate header for a 401 response."""
        return BEARER_CHALLENGE if get_bearer_token(request._request) is None else INVALID_TOKEN_CHALLENGE

    def identify(self, request: HttpRequest) -> UserAndActor | None:
        """Return the user and actor. `authenticate()` adds the request ID."""
        raise NotImplementedError


class ResolverAuthentication(_Authentication):
    """Authenticate the project's own users through WEBHOOKS["ACTOR_RESOLVER"]."""

    def identify(self, request: HttpRequest) -> UserAndActor | None:
        """Call the resolver, and enforce CSRF protection if the resolver may have relied on a cookie."""
        actor = resolve_actor(request)
        if actor is None:
            return None
        scheme = request.META.get("HTTP_AUTHORIZATION", "").partition(" ")[0].lower()
        if request.COOKIES and scheme in _BROWSER_AUTH_SCHEMES:
            _enforce_csrf(request)
        return getattr(request, "user", None) or AnonymousUser(), actor


class KeyAuthentication(_Authentication):
    """Authenticate a bearer API key. Unknown, expired and revoked keys get the same response."""

    def identify(self, request: HttpRequest) -> UserAndActor | None:
        """Look the key up by its hash."""
        key = get_bearer_token(request)
        if key is None:
            return None
        actor = authenticate(key)
        if actor is None:
            raise AuthenticationFailed("The API key is unknown, expired or revoked.")
        if is_foreign_prefix(request, actor.scope, actor.scope_id):
            raise ApiError(
                "permission_denied",
                "This URL belongs to another account than the API key.",
                fix="Use the URL of the key's account, or a key of this account.",
            )
        return AnonymousUser(), actor


class StaffAuthentication(_Authentication):
    """Authenticate a session that the project's admin accepts. Django's CSRF rules apply."""

    def identify(self, request: HttpRequest) -> UserAndActor | None:
        """Return the staff user and an actor for that user, or None if the admin would reject the session."""
        user = getattr(request, "user", None)
        if user is None or not has_admin_access(request):
            return None
        _enforce_csrf(request)
        return user, staff_actor(user)


def get_bearer_token(request: HttpRequest) -> str | None:
    """Return the bearer token, "" if it is malformed, or None if the request has no bearer token."""
    scheme, _, token = request.META.get("HTTP_AUTHORIZATION", "").partition(" ")
    if scheme.lower() != "bearer":
        return None
    token = token.strip()
    return token if token.isascii() and token.isprintable() and len(token) <= 200 else ""


def _enforce_csrf(request: HttpRequest) -> None:
    """Apply Django's CSRF check, and also reject GET requests from untrusted origins.

    Django exempts GET requests, because a page on another site cannot read the response. Such a page could
    still exhaust the visitor's rate limit.
    """
    check = CSRFCheck(lambda _: None)
    check.process_request(request)
    # Accept the CSRF token only in the X-CSRFToken header. To look for the token in a form field, Django
    # would read a body of any size.
    without_body = copy(request)
    without_body._post = QueryDict()  # type: ignore[attr-defined]
    rejection = check.process_view(without_body, None, (), {})
    if rejection:
        raise ApiError("csrf_failed", f"{rejection}")
    if request.META.get("HTTP_SEC_FETCH_SITE") in _CROSS_ORIGIN_FETCH_SITES and not (
        "HTTP_ORIGIN" in request.META and check._origin_verified(request)
    ):
        message = "The request comes from another site, which CSRF_TRUSTED_ORIGINS does not list."
        raise ApiError("csrf_failed", message)
