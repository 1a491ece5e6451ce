from django.contrib.admin import AdminSite
from django.urls import include, path

from webhooks_app.admin import register

site = AdminSite(name="backoffice")
register(site)

integrations = [
    path("portal/", include("webhooks_app.portal.urls")),
    path("in/", include("webhooks_app.inbound.urls")),
    path("", include("webhooks_app.urls")),
]
urlpatterns = [
    path("admin/", site.urls),
    path("shop/", include("shop.urls")),
    path("webhooks/", include((integrations, "integrations"), namespace="api")),
]
