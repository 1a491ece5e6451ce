"""Who is calling: the host's own resolver, an API key, or a session of Django's staff, in this order."""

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
from ..actions.access.callers import resolved_actor
from .admin_sites import has_admin_access
from .exceptions import ApiError

REALM: Final = 'Bearer realm="webhooks"'
# RFC 6750, section 3: a request without credentials is told no error.
INVALID_TOKEN: Final = f'{REALM}, error="invalid_token"'

# What another site's page can make a browser send as Authorization ("" is nothing); a token it cannot add.
_SENT_BY_BROWSERS: Final = frozenset({"", "basic", "digest", "negotiate", "ntlm"})
# What browsers say in Sec-Fetch-Site of requests that pages of another origin cause (W3C Fetch Metadata).
_FOREIGN: Final = frozenset({"cross-site", "same-site"})

Identified = tuple[Any, Actor]


class _Authentication(BaseAuthentication):
    """Sets `request.user` to the user of Django, if there is one, and `request.auth` to the Actor."""

    def authenticate(self, request: Request) -> Identified | None:
        """Return who calls, None when this kind of credentials is not used; raise when it is and is wrong."""
        http: HttpRequest = request._request
        found = self.identify(http)
        if found is None:
            return None
        user, actor = found
        return user, replace(actor, request_id=getattr(http, "request_id", ""))

    def authenticate_header(self, request: Request) -> str:
        """Return the WWW-Authenticate of a 401."""
        return REALM if _bearer(request._request) is None else INVALID_TOKEN

    def identify(self, request: HttpRequest) -> Identified | None:
        """Return user and actor, without the request's id."""
        raise NotImplementedError


class ResolverAuthentication(_Authentication):
    """The callable named by WEBHOOKS["ACTOR_RESOLVER"], which knows the host's own users."""

    def identify(self, request: HttpRequest) -> Identified | None:
        """Ask the resolver; one that may have gone by a cookie is held to Django's CSRF rules."""
        actor = resolved_actor(request)
        if actor is None:
            return None
        scheme = request.META.get("HTTP_AUTHORIZATION", "").partition(" ")[0].lower()
        if request.COOKIES and scheme in _SENT_BY_BROWSERS:
            _enforce_csrf(request)
        return getattr(request, "user", None) or AnonymousUser(), actor


class KeyAuthentication(_Authentication):
    """`Authorization: Bearer` and an API key. Wrong, expired and revoked ones get the same response."""

    def identify(self, request: HttpRequest) -> Identified | None:
        """Look the key up by its hash."""
        key = _bearer(request)
        if key is None:
            return None
        actor = authenticate(key)
        if actor is None:
            raise AuthenticationFailed("The API key is unknown, expired or revoked.")
        return AnonymousUser(), actor


class StaffAuthentication(_Authentication):
    """Authenticate a session that the project's admin accepts. Django's CSRF rules apply."""

    def identify(self, request: HttpRequest) -> Identified | None:
        """Return the staff member as an operator."""
        user = getattr(request, "user", None)
        if user is None or not has_admin_access(request):
            return None
        _enforce_csrf(request)
        return user, staff_actor(user)


def _bearer(request: HttpRequest) -> str | None:
    """Return the token of `Authorization: Bearer`, "" for a malformed one, None without that scheme."""
    scheme, _, token = request.META.get("HTTP_AUTHORIZATION", "").partition(" ")
    if scheme.lower() != "bearer":
        return None
    token = token.strip()
    return token if token.isascii() and token.isprintable() and len(token) <= 200 else ""


def _enforce_csrf(request: HttpRequest) -> None:
    """Refuse what Django's rules refuse, and a GET of another site's page.

    Such a page cannot read the response, but could use up its visitor's rate limit.
    """
    check = CSRFCheck(lambda _: None)
    check.process_request(request)
    # The token comes in its header alone: to look for a form's field Django would read any body to the end.
    bare = copy(request)
    bare._post = QueryDict()  # type: ignore[attr-defined]
    reason = check.process_view(bare, None, (), {})
    if reason:
        raise ApiError("csrf_failed", f"{reason}")
    if request.META.get("HTTP_SEC_FETCH_SITE") in _FOREIGN and not (
        "HTTP_ORIGIN" in request.META and check._origin_verified(request)
    ):
        text = "The request comes from another site, which CSRF_TRUSTED_ORIGINS does not list."
        raise ApiError("csrf_failed", text)
