"""Link sessions, which let another site embed the portal without a Django login.

Opening a single-use portal link starts a link session. The session's cookie has four parts, separated by
dots: the session's secret, a language code, which can be empty, a digest of the link, and the browser's
secret. That secret is kept from one session to the next, so that open forms stay valid (see `form_marks`).
"""

import hashlib
import hmac
import re
import secrets
from contextlib import AbstractContextManager, nullcontext
from typing import Final, NamedTuple

from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.utils.translation import get_supported_language_variant, override

from ..actions.access.actor import Actor
from ..actions.access.portal_links import SESSION_COOKIE, find_session_link, get_session_actor
from ..conf.routing import is_foreign_prefix, reverse_url
from ..pages.live import REFRESH_HEADER
from .visit import Account, get_visit

COOKIE: Final = SESSION_COOKIE
# This cookie is set when a browser that has a link session opens a link for a different account. All of the
# browser's tabs then use the new account, so the pages warn the user.
SWITCH_COOKIE: Final = "webhooks_portal_switched"
# The session cookie outlives the session, so that the portal can explain that the link has expired.
COOKIE_MAX_AGE_SECONDS: Final = 7 * 24 * 3600
# A link session's CSRF token is hexadecimal. Django's tokens have the same length but use all letters and
# digits, so this pattern distinguishes the two.
_LINK_CSRF_TOKEN: Final = re.compile(r"[0-9a-f]{64}")
_BROWSER_SECRET: Final = re.compile(r"[0-9a-f]{32}")


class _SessionCookie(NamedTuple):
    secret: str = ""
    language: str = ""
    link_digest: str = ""
    browser_secret: str = ""


def _read_cookie(request: HttpRequest) -> _SessionCookie:
    return _SessionCookie(*request.COOKIES.get(COOKIE, "").split(".", 3))


def _digest_link(token: str) -> str:
    return hashlib.sha256(f"opened:{token}".encode()).hexdigest()[:16]


def store_session(request: HttpRequest, response: HttpResponse, *, secret: str, token: str) -> None:
    """Give the browser the session that a link has started, in the language that the link requests."""
    browser_secret = _read_cookie(request).browser_secret
    if not _BROWSER_SECRET.fullmatch(browser_secret):
        browser_secret = secrets.token_hex(16)
    language = match_language(request.GET.get("lang", ""))
    cookie = _SessionCookie(secret, language, _digest_link(token), browser_secret)
    set_cookie(request, response, COOKIE, ".".join(cookie), max_age=COOKIE_MAX_AGE_SECONDS)


def get_session_secret(request: HttpRequest) -> str:
    """Return the secret in the link session's cookie, or "" if there is no cookie."""
    return _read_cookie(request).secret[:100]


def has_opened_link(request: HttpRequest, token: str) -> bool:
    """Return whether the browser's session came from this link. Only the session's secret grants access."""
    return _read_cookie(request).link_digest == _digest_link(token)


def find_account(secret: str) -> Account | None:
    """Return the account of an active or expired link session."""
    link = find_session_link(secret) if secret else None
    return Account(link.scope, link.scope_id, link.environment) if link else None


def is_link_form(request: HttpRequest) -> bool:
    """Return whether the submitted form was displayed in a link session."""
    return bool(_LINK_CSRF_TOKEN.fullmatch(request.POST.get("csrfmiddlewaretoken", "")))


def has_used_link(request: HttpRequest) -> bool:
    """Return whether the visitor came through a portal link.

    For a POST request, check the form's CSRF token. For other requests, check for the session cookie.
    """
    return is_link_form(request) if request.method == "POST" else COOKIE in request.COOKIES


def set_cookie(request: HttpRequest, response: HttpResponse, name: str, value: str, *, max_age: int) -> None:
    """Set a cookie that is limited to the portal and also works in a cross-site iframe."""
    path, is_secure = reverse_url("webhooks_portal:webhooks", request=request), request.is_secure()
    response.set_cookie(
        name, value, max_age=max_age, path=path, secure=is_secure, httponly=True, samesite="Lax"
    )
    if is_secure:
        response.cookies[name]["samesite"] = "None"
        response.cookies[name]["partitioned"] = True


def get_link_actor(request: HttpRequest) -> Actor | None:
    """Return the actor of the link session, or None if no session is active. Also set `Visit.has_link`."""
    secret = get_session_secret(request)
    actor = get_session_actor(secret) if secret else None
    if actor is not None and is_foreign_prefix(request, actor.scope, actor.scope_id):
        actor = None
    get_visit(request).has_link = actor is not None
    return actor


def get_browser_secret(request: HttpRequest) -> str:
    """Return the secret that this browser's link sessions share. It is empty if the cookie has none."""
    return _read_cookie(request).browser_secret


def get_csrf_token(request: HttpRequest) -> str:
    """Return the link session's CSRF token.

    Django's own token cannot be used, because browsers do not send its cookie in cross-site iframes.
    """
    return hashlib.sha256(f"form:{request.COOKIES[COOKIE]}".encode()).hexdigest()


def has_valid_csrf_token(request: HttpRequest) -> bool:
    """Return whether the submitted form contains the session's CSRF token."""
    submitted = request.POST.get("csrfmiddlewaretoken", "")
    return hmac.compare_digest(submitted.encode(errors="replace"), get_csrf_token(request).encode())


def override_language(request: HttpRequest) -> AbstractContextManager[None]:
    """Return a context manager that activates the language requested by the embedding page, if any."""
    code = _read_cookie(request).language
    return override(code) if code in dict(settings.LANGUAGES) else nullcontext()


def match_language(code: str) -> str:
    """Return the closest supported language, or "" if there is none."""
    try:
        return get_supported_language_variant(code)
    except LookupError:
        return ""


def is_framed(request: HttpRequest) -> bool:
    """Return whether the page is loading in an iframe.

    Browsers send Fetch Metadata only to HTTPS sites and localhost, so `portal.js` also marks its link.
    """
    return request.META.get("HTTP_SEC_FETCH_DEST") == "iframe" or "framed" in request.GET


def is_session_check(request: HttpRequest) -> bool:
    """Return whether `framed.js` is asking if the session of its page has ended."""
    return request.method == "GET" and request.META.get(REFRESH_HEADER) == "session"
