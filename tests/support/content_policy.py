"""Serve pages with a strict Content Security Policy that blocks inline and external scripts and styles."""

from collections.abc import Callable
from typing import Any

from django.http import HttpRequest, HttpResponse
from django.utils.csp import CSP

DJANGO_MIDDLEWARE = "django.middleware.csp.ContentSecurityPolicyMiddleware"


def content_policy(respond: Callable[[HttpRequest], HttpResponse]) -> Callable[[HttpRequest], HttpResponse]:
    """Return a middleware that adds the policy header."""

    def middleware(request: HttpRequest) -> HttpResponse:
        response = respond(request)
        response.setdefault("Content-Security-Policy", "default-src 'self'")
        return response

    return middleware


def build_nonce_settings(middleware: list[str], engine: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of a site that allows only the scripts and styles with its nonce."""
    processors = [*engine["OPTIONS"]["context_processors"], "django.template.context_processors.csp"]
    return {
        "MIDDLEWARE": [DJANGO_MIDDLEWARE if name.startswith(__name__) else name for name in middleware],
        "TEMPLATES": [{**engine, "OPTIONS": {**engine["OPTIONS"], "context_processors": processors}}],
        "SECURE_CSP": {
            "default-src": [CSP.SELF],
            "img-src": [CSP.SELF, "data:"],
            "script-src": [CSP.NONCE, CSP.STRICT_DYNAMIC],
            "style-src": [CSP.NONCE],
        },
    }


def use_nonces(settings: Any) -> None:
    """Apply `build_nonce_settings()` to the `settings` fixture."""
    for name, value in build_nonce_settings(settings.MIDDLEWARE, settings.TEMPLATES[0]).items():
        setattr(settings, name, value)
