"""The view for each of the REST API's routes. The paths are in `api/routes.py`."""

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponseRedirect
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_safe
from rest_framework.routers import SimpleRouter

from ..conf.routing import View, reverse_url
from .routes import build_patterns
from .views.audit import AuditViewSet
from .views.base import RouteNotFound
from .views.broadcasts import BroadcastViewSet
from .views.catalog import AsyncApi, EventCatalog, EventDataSchema
from .views.deliveries import AttemptViewSet, DeliveryViewSet, JobViewSet, WebhookDeliveryViewSet
from .views.docs import Docs, DocsScript, OpenApi
from .views.erasures import ErasureViewSet
from .views.events import EventTypeViewSet, EventViewSet
from .views.keys import Jwks, PublicKeys
from .views.metrics import Metrics
from .views.portal import PortalLinkViewSet
from .views.pull import PullViewSet
from .views.receipts import Receipts
from .views.stats import StatsViewSet
from .views.subscriptions import SubscriptionViewSet
from .views.trust_policy import TrustPolicyView
from .views.webhooks import WebhookViewSet

# The router only creates and names the views. Its own paths are not used.
router = SimpleRouter()
router.register("", EventViewSet, "event")
router.register("", BroadcastViewSet, "broadcast")
router.register("", ErasureViewSet, "erasure")
router.register("", EventTypeViewSet, "event-type")
router.register("", WebhookViewSet, "webhook")
router.register("", WebhookDeliveryViewSet, "webhook-delivery")
router.register("", PullViewSet, "consumer")
router.register("", DeliveryViewSet, "delivery")
router.register("", AttemptViewSet, "attempt")
router.register("", JobViewSet, "job")
router.register("", SubscriptionViewSet, "subscription")
router.register("", AuditViewSet, "audit")
router.register("", StatsViewSet, "stats")
router.register("", PortalLinkViewSet, "portal-link")
router.register("", TrustPolicyView, "aws-trust-policy")


@login_not_required
# The view is exempt from the CSRF check, which would read a POST's body and write uploaded files to disk. The
# exemption is safe, because the view rejects POST requests.
@csrf_exempt
@require_safe
def redirect_to_docs(request: HttpRequest) -> HttpResponseRedirect:
    """Redirect to the documentation URL, which ends with a slash."""
    return HttpResponseRedirect(reverse_url("webhooks_app:docs", request=request))


VIEWS_BY_NAME: dict[str, View] = {
    **{pattern.name: pattern.callback for pattern in router.urls},
    "metrics": Metrics.as_view({"get": "list"}),
    "public-key": PublicKeys.as_view(),
    "jwks": Jwks.as_view(),
    "receipts": Receipts.as_view(),
    "openapi": OpenApi.as_view(),
    "schema": EventDataSchema.as_view(),
    "asyncapi": AsyncApi.as_view(),
    "catalogue": EventCatalog.as_view(),
    "docs-redirect": redirect_to_docs,
    "docs": Docs.as_view(),
    "customer-docs": Docs.as_view(for_customers=True),
    "customer-openapi": OpenApi.as_view(for_customers=True),
    "docs-script": DocsScript.as_view(),
    "route-not-found": RouteNotFound.as_view(),
}

app_name = "webhooks_app"
urlpatterns = build_patterns(VIEWS_BY_NAME.__getitem__)
