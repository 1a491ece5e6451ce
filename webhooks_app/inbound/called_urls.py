"""Reconstruct the URL that a provider called, for signatures that cover it."""

from urllib.parse import quote, unquote, urlsplit

from django.conf import settings
from django.core.exceptions import DisallowedHost
from django.http import HttpRequest
from django.http.request import split_domain_port, validate_host

from ..conf.site_urls import build_site_url


def get_public_url(request: HttpRequest) -> str:
    """Return the request's URL at SITE_URL. Behind a proxy, the request's own host can differ from it."""
    return build_site_url(request.get_full_path(), request)


def list_other_urls(request: HttpRequest, url: str) -> list[str]:
    """Return the URLs other than the public one that the provider may have signed.

    Django decodes the path. Gunicorn, uWSGI, mod_wsgi and ASGI servers also pass the original. For other
    servers, the common encodings are tried.
    """
    parts = urlsplit(url)
    raw = request.META.get("RAW_URI") or request.META.get("REQUEST_URI")
    raw = raw or (getattr(request, "scope", {}).get("raw_path") or b"").decode("latin-1")
    paths = {parts.path, raw.partition("?")[0]}
    paths.update(quote(request.path, safe=safe) for safe in ("/", "/!*'()", "/!*'():@&+$,;="))
    queries = {parts.query, request.META.get("QUERY_STRING", "")}
    origins = {(parts.scheme, parts.netloc)}
    if host := _find_named_host(request):
        # A proxy that ends TLS may not tell Django so.
        origins.update((scheme, host) for scheme in (parts.scheme, request.scheme or parts.scheme))
    urls = {
        parts._replace(scheme=scheme, netloc=netloc, path=path, query=query).geturl()
        for scheme, netloc in origins
        for path in paths
        if unquote(path) == request.path
        for query in queries
    }
    return sorted(urls - {url})


def _find_named_host(request: HttpRequest) -> str | None:
    """Return the request's host if ALLOWED_HOSTS names it.

    `"*"` does not count, because a request that was signed for another site could then be replayed here.
    """
    try:
        host = request.get_host()
    except DisallowedHost:
        return None
    patterns = [pattern for pattern in settings.ALLOWED_HOSTS if pattern != "*"]
    return host if validate_host(split_domain_port(host)[0], patterns) else None
