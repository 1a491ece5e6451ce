"""The nonce of Django's content security policy."""

from collections.abc import Mapping

from django.conf import settings as django_settings
from django.http import HttpRequest
from django.template import context_processors
from django.utils.csp import CSP
from django.utils.html import format_html

from .. import conf


def has_nonce(policy: Mapping[str, object] | None) -> bool:
    """Return whether a policy contains `CSP.NONCE`. Django also accepts a single source without a list."""
    lists = (value if isinstance(value, list | tuple | set) else [value] for value in (policy or {}).values())
    return any(CSP.NONCE in sources for sources in lists)


def get_nonce(request: HttpRequest | None) -> str:
    """Return the request's nonce, or "" if no policy has one or Django's middleware is not installed."""
    policies = (django_settings.SECURE_CSP, django_settings.SECURE_CSP_REPORT_ONLY, conf.current().PORTAL_CSP)
    if request is None or not any(map(has_nonce, policies)):
        return ""
    # The nonce is lazy, and is false until it has been read.
    nonce = context_processors.csp(request)["csp_nonce"]
    return "" if nonce is None else str(nonce)


def render_nonce_attribute(request: HttpRequest | None) -> str:
    """Return the `nonce` attribute with a leading space, or "" if the request has no nonce."""
    nonce = get_nonce(request)
    return format_html(' nonce="{}"', nonce) if nonce else ""
