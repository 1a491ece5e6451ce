"""URL patterns of the REST API, version 1. The last pattern catches unknown paths and must stay last."""

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponseRedirect
from django.urls import path, re_path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_safe
from rest_framework.routers import SimpleRouter

from ..routing import reverse_url
from .url_aliases import ROUTES_BY_ALIAS
from .views.audit import AuditViewSet
from .views.base import RouteNotFound
from .views.catalog import AsyncApi, EventCatalog, EventDataSchema
from .views.deliveries import AttemptViewSet, DeliveryViewSet, JobViewSet, WebhookDeliveryViewSet
from .views.docs import Docs, DocsScript, OpenApi
from .views.events import EventTypeViewSet, EventViewSet
from .views.keys import Jwks, PublicKeys
from .views.metrics import Metrics
from .views.portal import PortalLinkViewSet
from .views.receipts import Receipts
from .views.stats import StatsViewSet
from .views.subscriptions import SubscriptionViewSet
from .views.trust_policy import TrustPolicyView
from .views.webhooks import WebhookViewSet

router = SimpleRouter(trailing_slash=False, use_regex_path=False)
router.register("v1/events", EventViewSet, "event")
router.register("v1/event-types", EventTypeViewSet, "event-type")
router.register("v1/webhooks", WebhookViewSet, "webhook")
router.register("v1/webhooks", WebhookDeliveryViewSet, "webhook-delivery")
router.register("v1/deliveries", DeliveryViewSet, "delivery")
router.register("v1/attempts", AttemptViewSet, "attempt")
router.register("v1/jobs", JobViewSet, "job")
router.register("v1/subscriptions", SubscriptionViewSet, "subscription")
router.register("v1/audit", AuditViewSet, "audit")
router.register("v1/stats", StatsViewSet, "stats")
router.register("v1/portal-links", PortalLinkViewSet, "portal-link")
router.register("v1/aws-trust-policy", TrustPolicyView, "aws-trust-policy")


@login_not_required
# The view is exempt from the CSRF check, which would read a POST's body and write uploaded files to disk. The
# exemption is safe, because the view rejects POST requests.
@csrf_exempt
@require_safe
def redirect_to_docs(request: HttpRequest) -> HttpResponseRedirect:
    """Redirect to the documentation URL, which ends with a slash."""
    return HttpResponseRedirect(reverse_url("webhooks_app:docs", request=request))


route_not_found = RouteNotFound.as_view()

app_name = "webhooks_app"
# Add each new route to `webhooks_app/urls.py` too.
urlpatterns = [
    *router.urls,
    path("v1/metrics", Metrics.as_view({"get": "list"}), name="metrics"),
    path("v1/webhooks/<str:id>/public-key", PublicKeys.as_view(), name="public-key"),
    path("v1/webhooks/<str:id>/jwks.json", Jwks.as_view(), name="jwks"),
    path("v1/receipts", Receipts.as_view(), name="receipts"),
    path("v1/openapi.json", OpenApi.as_view(), name="openapi"),
    path("v1/schemas/<path:name>.json", EventDataSchema.as_view(), name="schema"),
    path("v1/asyncapi.json", AsyncApi.as_view(), name="asyncapi"),
    path("v1/docs/events/", EventCatalog.as_view(), name="catalogue"),
    path("v1/docs", redirect_to_docs, name="docs-redirect"),
    path("v1/docs/", Docs.as_view(), name="docs"),
    path("v1/docs/redoc.js", DocsScript.as_view(), name="docs-script"),
    # Only reverse() uses the aliases. Requests for these paths match the patterns above.
    *(path(route, route_not_found, name=name) for name, route in ROUTES_BY_ALIAS.items()),
    re_path(r"^v1(?:/.*)?$", route_not_found, name="route-not-found"),
]
