"""The security headers of the portal's responses."""

import re
from typing import Final
from urllib.parse import urlsplit

from django.conf import settings as django_settings
from django.http import HttpRequest, HttpResponse
from django.templatetags.static import static
from django.utils.csp import CSP
from django.utils.html import format_html

from .. import conf
from ..core.http.content_policy import Directives, build_policy
from ..pages.nonces import get_nonce, render_nonce_attribute
from .embedding import is_framed

_HEAD_TAG: Final = re.compile(rb"<head(?:\s[^>]*)?>", re.IGNORECASE)


def add_security_headers(request: HttpRequest, response: HttpResponse) -> HttpResponse:
    """Restrict the resources that a page can load, and the sites that can embed it."""
    settings = conf.current()
    response["Referrer-Policy"] = "same-origin"
    if settings.PORTAL_CSP is None and not is_framed(request):
        # The project's middleware sends the policy that its layout needs. A frame does not use that layout.
        response["X-Frame-Options"] = "SAMEORIGIN"
        return response
    response["Content-Security-Policy"] = build_policy(
        static_origin=_get_static_origin(),
        frame_origins=settings.PORTAL_ORIGINS,
        extra=_insert_nonce(request, settings.PORTAL_CSP or {}),
    )
    # frame-ancestors replaces X-Frame-Options, which cannot list several origins.
    response.xframe_options_exempt = True
    if django_settings.DEBUG:
        _add_policy_hint(request, response)
    return response


def _insert_nonce(request: HttpRequest, directives: Directives) -> Directives:
    """Replace `CSP.NONCE` with the request's nonce. Without one, use "", which the policy omits."""
    nonce = get_nonce(request)
    nonce_source = f"'nonce-{nonce}'" if nonce else ""
    return {
        name: [nonce_source if source == CSP.NONCE else source for source in sources]
        for name, sources in directives.items()
    }


def _add_policy_hint(request: HttpRequest, response: HttpResponse) -> None:
    """Add the script that lists what the policy blocks.

    It must precede the styles of the project's layout, so no template of the app can load it.
    """
    if response.streaming or not response.get("Content-Type", "").startswith("text/html"):
        return
    url = static("webhooks_app/policy_hint.js")
    script = format_html('<script src="{}"{}></script>', url, render_nonce_attribute(request)).encode()
    response.content = _HEAD_TAG.sub(lambda match: match[0] + script, response.content, count=1)


def _get_static_origin() -> str:
    """Return the origin of the static files, or "" if it is the site's own."""
    parts = urlsplit(static("webhooks_app/portal.css"))
    return f"{parts.scheme or 'https'}://{parts.netloc}" if parts.netloc else ""
