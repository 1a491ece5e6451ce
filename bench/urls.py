"""URLs for the API, the admin and the portal. The user `customer` can access one tenant's portal."""

from django.contrib import admin
from django.http import HttpRequest
from django.urls import include, path

from webhooks_app import Actor

CUSTOMER = "customer"


def resolve_actor(request: HttpRequest) -> Actor | None:
    """Identify the `customer` user. Other callers use the default session and API key authentication."""
    is_customer = getattr(request, "user", None) is not None and request.user.get_username() == CUSTOMER
    return (
        Actor("user", CUSTOMER, "tenant", "tenant", permissions={"webhooks:manage"}) if is_customer else None
    )


urlpatterns = [
    path("admin/", admin.site.urls),
    path("portal/", include("webhooks_app.portal.urls")),
    path("plain/", include("bench.plain_queue")),
    path("plain/", include("bench.plain_integrations")),
    path("", include("webhooks_app.urls")),
]
