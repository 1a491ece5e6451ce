"""The REST API's URLs for your project: `path("webhooks/", include("webhooks_app.urls"))`.

These patterns repeat those of `api/urls.py`, which is imported only at the first API request. Django loads
the URLconf for most management commands, and importing the API there would make each command import REST
framework and drf-spectacular. Because the views here are plain functions, they also stay out of the project's
own OpenAPI schema.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from django.contrib.auth.decorators import login_not_required
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponseBase
from django.urls import path, re_path
from django.views.decorators.csrf import csrf_exempt

from .api.url_aliases import ROUTES_BY_ALIAS

__all__ = ["app_name", "urlpatterns"]

View = Callable[..., HttpResponseBase]

# A test compares this table, including its order, with `api/urls.py`.
_ROUTES_BY_NAME = {
    "event-list": "v1/events",
    "event-batch": "v1/events/batch",
    "event-detail": "v1/events/<str:id>",
    "event-evidence": "v1/events/<str:id>/evidence",
    "event-type-list": "v1/event-types",
    "webhook-list": "v1/webhooks",
    "webhook-list-health": "v1/webhooks/health",
    "webhook-match": "v1/webhooks/match",
    "webhook-detail": "v1/webhooks/<str:id>",
    "webhook-dismiss": "v1/webhooks/<str:id>/dismiss",
    "webhook-health": "v1/webhooks/<str:id>/health",
    "webhook-pause": "v1/webhooks/<str:id>/pause",
    "webhook-replay": "v1/webhooks/<str:id>/replay",
    "webhook-resume": "v1/webhooks/<str:id>/resume",
    "webhook-rotate-secret": "v1/webhooks/<str:id>/rotate-secret",
    "webhook-secrets": "v1/webhooks/<str:id>/secrets",
    "webhook-status": "v1/webhooks/<str:id>/status",
    "webhook-test": "v1/webhooks/<str:id>/test",
    "webhook-delivery-attempts": "v1/webhooks/<str:id>/attempts",
    "webhook-delivery-deliveries": "v1/webhooks/<str:id>/deliveries",
    "webhook-delivery-export-attempts": "v1/webhooks/<str:id>/attempts/export",
    "webhook-delivery-missed": "v1/webhooks/<str:id>/missed",
    "webhook-delivery-recover": "v1/webhooks/<str:id>/recover",
    "delivery-list": "v1/deliveries",
    "delivery-bulk-retry": "v1/deliveries/bulk-retry",
    "delivery-export": "v1/deliveries/export",
    "delivery-detail": "v1/deliveries/<str:id>",
    "delivery-cancel": "v1/deliveries/<str:id>/cancel",
    "delivery-resend": "v1/deliveries/<str:id>/resend",
    "attempt-export": "v1/attempts/export",
    "attempt-detail": "v1/attempts/<str:id>",
    "job-list": "v1/jobs",
    "job-detail": "v1/jobs/<str:id>",
    "job-cancel": "v1/jobs/<str:id>/cancel",
    "subscription-list": "v1/subscriptions",
    "subscription-detail": "v1/subscriptions/<str:id>",
    "audit-list": "v1/audit",
    "stats-list": "v1/stats",
    "portal-link-list": "v1/portal-links",
    "portal-link-detail": "v1/portal-links/<str:id>",
    "aws-trust-policy-list": "v1/aws-trust-policy",
    "metrics": "v1/metrics",
    "public-key": "v1/webhooks/<str:id>/public-key",
    "jwks": "v1/webhooks/<str:id>/jwks.json",
    "receipts": "v1/receipts",
    "openapi": "v1/openapi.json",
    "schema": "v1/schemas/<path:name>.json",
    "asyncapi": "v1/asyncapi.json",
    "catalogue": "v1/docs/events/",
    "docs-redirect": "v1/docs",
    "docs": "v1/docs/",
    "docs-script": "v1/docs/redoc.js",
    **ROUTES_BY_ALIAS,
}


@cache
def _import_view(name: str) -> View:
    from .api import urls

    view: View = next(pattern.callback for pattern in urls.urlpatterns if pattern.name == name)
    return view


def _build_lazy_view(name: str) -> View:
    """Return a view that forwards to the API, which handles authentication, CSRF and transactions itself."""

    @login_not_required
    @csrf_exempt
    def view(request: HttpRequest, /, **kwargs: Any) -> HttpResponseBase:
        return _import_view(name)(request, **kwargs)

    # Monitoring tools label requests with the name of the view function.
    view.__name__ = view.__qualname__ = name.replace("-", "_")
    for alias in connections:
        view = transaction.non_atomic_requests(alias)(view)
    return view


app_name = "webhooks_app"
urlpatterns = [
    *(path(route, _build_lazy_view(name), name=name) for name, route in _ROUTES_BY_NAME.items()),
    re_path(r"^v1(?:/.*)?$", _build_lazy_view("route-not-found"), name="route-not-found"),
]
