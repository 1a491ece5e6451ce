"""URL names from release 0.1.0, which projects can still pass to ``reverse()``."""

from typing import Final

ROUTES_BY_ALIAS: Final = {
    "attempt": "v1/attempts/<str:id>",
    "audit": "v1/audit",
    "deliveries": "v1/deliveries",
    "deliveries-retry": "v1/deliveries/bulk-retry",
    "delivery": "v1/deliveries/<str:id>",
    "event": "v1/events/<str:id>",
    "event-types": "v1/event-types",
    "events": "v1/events",
    "events-batch": "v1/events/batch",
    "job": "v1/jobs/<str:id>",
    "jobs": "v1/jobs",
    "webhook": "v1/webhooks/<str:id>",
    "webhook-attempts": "v1/webhooks/<str:id>/attempts",
    "webhook-deliveries": "v1/webhooks/<str:id>/deliveries",
    "webhook-missed": "v1/webhooks/<str:id>/missed",
    "webhook-recover": "v1/webhooks/<str:id>/recover",
    "webhook-rotate": "v1/webhooks/<str:id>/rotate-secret",
    "webhooks": "v1/webhooks",
    "webhooks-health": "v1/webhooks/health",
    "webhooks-match": "v1/webhooks/match",
}
