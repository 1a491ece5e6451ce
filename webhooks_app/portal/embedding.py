"""Portal link sessions, which let another site embed the portal without a Django login."""

import hashlib
import hmac
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from django.conf import settings
from django.http import HttpRequest
from django.utils.translation import get_supported_language_variant, override

from ..actions.access.actor import Actor
from ..actions.access.portal_links import session_actor

COOKIE: Final = "webhooks_portal"


def get_link_actor(request: HttpRequest) -> Actor | None:
    """Return the actor of the link session, or None if there is no active session."""
    secret, _, _ = request.COOKIES.get(COOKIE, "").partition(".")
    actor = session_actor(secret[:100]) if secret else None
    request.has_link = actor is not None  # type: ignore[attr-defined]
    return actor


def get_csrf_token(request: HttpRequest) -> str:
    """Return the session's CSRF token. Browsers do not send Django's CSRF cookie in cross-site iframes."""
    return hashlib.sha256(f"form:{request.COOKIES[COOKIE]}".encode()).hexdigest()


def has_valid_csrf_token(request: HttpRequest) -> bool:
    """Return whether the submitted form contains the session's CSRF token."""
    submitted = request.POST.get("csrfmiddlewaretoken", "")
    return hmac.compare_digest(submitted.encode(errors="replace"), get_csrf_token(request).encode())


def override_language(request: HttpRequest) -> AbstractContextManager[None]:
    """Return a context manager that activates the language requested by the embedding page, if any."""
    code = request.COOKIES.get(COOKIE, "").partition(".")[2]
    return override(code) if code in dict(settings.LANGUAGES) else nullcontext()


def match_language(code: str) -> str:
    """Return the closest supported language, or "" if there is none."""
    try:
        return get_supported_language_variant(code)
    except LookupError:
        return ""


def is_framed(request: HttpRequest) -> bool:
    """Return whether the Fetch Metadata headers show that the page is loading in an iframe."""
    return request.META.get("HTTP_SEC_FETCH_DEST") == "iframe"
