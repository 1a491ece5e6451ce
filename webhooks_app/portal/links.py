"""The view that exchanges a single-use portal link for a session."""

from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_GET

from ..actions.access.portal_links import MAX_LIFETIME_SECONDS, redeem_link
from ..exceptions import PermissionDenied
from ..routing import reverse_url
from .embedding import COOKIE, match_language
from .page import add_security_headers, portal_view, render_error


@portal_view
@require_GET
@never_cache
def use_link(request: HttpRequest, token: str) -> HttpResponse:
    """Exchange a link for a session."""
    secret = redeem_link(token[:100])
    if secret is None:
        return add_security_headers(
            render_error(request, PermissionDenied("the link was used", code="link_used"))
        )
    if language := match_language(request.GET.get("lang", "")):
        secret += f".{language}"
    response = add_security_headers(redirect(reverse_url("webhooks_portal:webhooks", request=request)))
    is_secure = request.is_secure()
    response.set_cookie(
        COOKIE,
        secret,
        max_age=MAX_LIFETIME_SECONDS,
        path=reverse_url("webhooks_portal:webhooks", request=request),
        secure=is_secure,
        httponly=True,
        samesite="None" if is_secure else "Lax",
    )
    if is_secure:
        # Cross-site iframes need a partitioned cookie. Python supports the attribute only from 3.14.
        response.cookies[COOKIE]["samesite"] = "None; Partitioned"
    return response
