"""Serve pages with a strict Content Security Policy that blocks inline and external scripts and styles."""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse


def content_policy(respond: Callable[[HttpRequest], HttpResponse]) -> Callable[[HttpRequest], HttpResponse]:
    """Return a middleware that adds the policy header."""

    def middleware(request: HttpRequest) -> HttpResponse:
        response = respond(request)
        response.setdefault("Content-Security-Policy", "default-src 'self'")
        return response

    return middleware
