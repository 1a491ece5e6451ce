"""The paths of the REST API, version 1. This module must not import the views."""

from collections.abc import Callable
from typing import Final

from django.urls import URLPattern, re_path

from ..conf.routing import View, pass_own_arguments, route

# The first matching path is used. `api/urls.py` has the view for each name.
ROUTES_BY_NAME: Final = {
    "event-list": "v1/events",
    "event-batch": "v1/events/batch",
    "event-detail": "v1/events/<str:id>",
    "event-cancel": "v1/events/<str:id>/cancel",
    "event-evidence": "v1/events/<str:id>/evidence",
    "event-outcomes": "v1/events/<str:id>/outcomes",
    "broadcast-list": "v1/broadcasts",
    "erasure-list": "v1/erasures",
    "event-type-list": "v1/event-types",
    "event-type-samples": "v1/event-types/<path:name>/samples",
    "webhook-list": "v1/webhooks",
    "webhook-list-health": "v1/webhooks/health",
    "webhook-match": "v1/webhooks/match",
    "webhook-update-or-create": "v1/webhooks/update-or-create",
    "webhook-detail": "v1/webhooks/<str:id>",
    "webhook-preview-filter": "v1/webhooks/<str:id>/preview-filter",
    "webhook-dismiss": "v1/webhooks/<str:id>/dismiss",
    "webhook-health": "v1/webhooks/<str:id>/health",
    "webhook-pause": "v1/webhooks/<str:id>/pause",
    "webhook-replay": "v1/webhooks/<str:id>/replay",
    "webhook-resume": "v1/webhooks/<str:id>/resume",
    "webhook-rotate-secret": "v1/webhooks/<str:id>/rotate-secret",
    "webhook-expire-old-secrets": "v1/webhooks/<str:id>/expire-old-secrets",
    "webhook-rotate-token": "v1/webhooks/<str:id>/rotate-token",
    "webhook-secrets": "v1/webhooks/<str:id>/secrets",
    "webhook-status": "v1/webhooks/<str:id>/status",
    "webhook-test": "v1/webhooks/<str:id>/test",
    "webhook-delivery-attempts": "v1/webhooks/<str:id>/attempts",
    "webhook-delivery-deliveries": "v1/webhooks/<str:id>/deliveries",
    "webhook-delivery-export-attempts": "v1/webhooks/<str:id>/attempts/export",
    "webhook-delivery-missed": "v1/webhooks/<str:id>/missed",
    "webhook-delivery-recover": "v1/webhooks/<str:id>/recover",
    "webhook-delivery-backfill": "v1/webhooks/<str:id>/backfill",
    "webhook-delivery-count-backfill": "v1/webhooks/<str:id>/backfill/count",
    "consumer-pull": "v1/webhooks/<str:id>/pull",
    "consumer-ack": "v1/webhooks/<str:id>/ack",
    "consumer-nack": "v1/webhooks/<str:id>/nack",
    "consumer-extend": "v1/webhooks/<str:id>/extend",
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
    "customer-docs": "v1/docs/customers/",
    "customer-openapi": "v1/docs/customers/openapi.json",
    "docs-redirect": "v1/docs",
    "docs": "v1/docs/",
    "docs-script": "v1/docs/redoc.js",
}


def build_patterns(get_view: Callable[[str], View]) -> list[URLPattern]:
    """Return the URL patterns with the view for each name. The last pattern catches unknown paths."""
    return [
        *(route(pattern, get_view(name), name=name) for name, pattern in ROUTES_BY_NAME.items()),
        re_path(r"^v1(?:/.*)?$", pass_own_arguments(get_view("route-not-found")), name="route-not-found"),
    ]
