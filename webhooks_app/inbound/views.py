"""The view that verifies and stores inbound webhooks. Handlers run later, in a worker."""

from io import BytesIO
from time import time as now
from urllib.parse import quote, unquote, urlsplit

from django.conf import settings
from django.core.exceptions import RequestDataTooBig
from django.db import connections
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.http.request import UnreadablePostError
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.debug import sensitive_post_parameters, sensitive_variables
from django.views.decorators.http import require_POST

from ..conf import current
from ..site_urls import build_site_url


@csrf_exempt
@require_POST
@sensitive_post_parameters()
@sensitive_variables()
def receive(request: HttpRequest, provider: str, tenant: str | None = None) -> HttpResponse:
    """Verify and store a provider's webhook. Most providers retry after any status other than 2xx."""
    # These imports are deferred because every management command loads the URLconf.
    from .accounts import find_account, get_provider, verify_request
    from .providers import CertificateUnavailable, InboundRequest
    from .store import build_response_body, store_request

    account = find_account(provider, tenant)
    backend = None if account is None else get_provider(account)
    if account is None or backend is None:
        return _build_error_response(404, "unknown_provider", "no provider is configured for this URL")
    limit = _get_body_limit(backend.max_body_bytes)
    try:
        body = _read_body(request, limit)
    except RequestDataTooBig:
        return _build_error_response(
            413, "payload_too_large", f"the body is larger than {limit} bytes (INBOUND_MAX_BODY_BYTES)"
        )
    except UnreadablePostError:
        return _build_error_response(400, "invalid_body", "the request body could not be read")
    headers = {name.lower(): value for name, value in request.headers.items()}
    url = _get_public_url(request)
    other_urls = _get_other_encodings(request, url) if backend.signs_query else ()
    incoming = InboundRequest(body, headers, url=url, other_urls=other_urls, now=now())
    try:
        if not verify_request(backend, account, incoming):
            return _build_error_response(401, "no_match", "the request's signature is missing or invalid")
    except CertificateUnavailable:
        return _build_error_response(
            503, "certificate_unavailable", "the provider's certificate cannot be fetched now"
        )
    store_request(provider, tenant, backend, incoming)
    content = build_response_body(backend, incoming)
    return HttpResponse(content, content_type=backend.response_type if content else "text/plain")


# The signature authenticates the request. `login_not_required()` sets the same attribute.
receive.login_required = False  # type: ignore[attr-defined]
# Verification can download a certificate, which must not happen inside a transaction.
receive._non_atomic_requests = set(connections)  # type: ignore[attr-defined]


def _get_body_limit(provider_limit: int) -> int | None:
    """Return the configured limit, or else the larger of the provider's limit and the site-wide one."""
    site_limit = settings.DATA_UPLOAD_MAX_MEMORY_SIZE
    return current().INBOUND_MAX_BODY_BYTES or (
        None if site_limit is None else max(site_limit, provider_limit)
    )


@sensitive_variables()
def _read_body(request: HttpRequest, limit: int | None) -> bytes:
    """Return `request.body`, but apply `limit` instead of DATA_UPLOAD_MAX_MEMORY_SIZE."""
    if limit is None:
        return request.body
    length = str(request.META.get("CONTENT_LENGTH", ""))
    if length.isdecimal() and float(length) > limit:
        raise RequestDataTooBig
    body = request.body if getattr(request, "_read_started", False) else request.read(limit + 1)
    if len(body) > limit:
        raise RequestDataTooBig
    # Django caches the body in these attributes, so that middleware can read it after the view.
    vars(request).update(_body=body, _stream=BytesIO(body))
    return body


def _build_error_response(status: int, code: str, detail: str) -> HttpResponse:
    return JsonResponse({"code": code, "detail": detail}, status=status)


def _get_public_url(request: HttpRequest) -> str:
    """Return the URL that the provider called. Behind a proxy, the request's own host can differ from it."""
    return build_site_url(request.get_full_path(), request)


def _get_other_encodings(request: HttpRequest, url: str) -> list[str]:
    """Return the other percent-encodings of a URL that the provider may have signed.

    Django decodes the path. Gunicorn, uWSGI, mod_wsgi and ASGI servers also pass the original. For other
    servers, the common encodings are tried.
    """
    parts = urlsplit(url)
    raw = request.META.get("RAW_URI") or request.META.get("REQUEST_URI")
    raw = raw or (getattr(request, "scope", {}).get("raw_path") or b"").decode("latin-1")
    paths = {parts.path, raw.partition("?")[0]}
    paths.update(quote(request.path, safe=safe) for safe in ("/", "/!*'()", "/!*'():@&+$,;="))
    queries = {parts.query, request.META.get("QUERY_STRING", "")}
    urls = {
        parts._replace(path=path, query=query).geturl()
        for path in paths
        if unquote(path) == request.path
        for query in queries
    }
    return sorted(urls - {url})
