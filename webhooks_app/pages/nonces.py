"""The nonce of Django's content security policy, which Django 6.0 added."""

from collections.abc import Mapping

import django
from django.conf import settings as django_settings
from django.http import HttpRequest
from django.template import context_processors
from django.utils.html import format_html

from .. import conf


def is_nonce_placeholder(source: object) -> bool:
    """Return whether a source in a policy is `CSP.NONCE`."""
    if django.VERSION < (6, 0):
        return False
    from django.utils.csp import CSP

    return source == CSP.NONCE


def has_nonce(policy: Mapping[str, object] | None) -> bool:
    """Return whether a policy contains `CSP.NONCE`. Django also accepts a single source without a list."""
    lists = (value if isinstance(value, list | tuple | set) else [value] for value in (policy or {}).values())
    return any(is_nonce_placeholder(source) for sources in lists for source in sources)


def get_nonce(request: HttpRequest | None) -> str:
    """Return the request's nonce, or "" if no policy has one or Django's middleware is not installed."""
    site_policies = (
        getattr(django_settings, name, None) for name in ("SECURE_CSP", "SECURE_CSP_REPORT_ONLY")
    )
    if request is None or not any(map(has_nonce, (*site_policies, conf.current().PORTAL_CSP))):
        return ""
    # The nonce is lazy, and is false until it has been read.
    nonce = context_processors.csp(request)["csp_nonce"]
    return "" if nonce is None else str(nonce)


def render_nonce_attribute(request: HttpRequest | None) -> str:
    """Return the `nonce` attribute with a leading space, or "" if the request has no nonce."""
    nonce = get_nonce(request)
    return format_html(' nonce="{}"', nonce) if nonce else ""
