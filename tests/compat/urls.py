"""Mount every URLconf of the app."""

from django.contrib import admin
from django.urls import include, path

urlpatterns = [
    path("admin/", admin.site.urls),
    path("webhooks/", include("webhooks_app.urls")),
    path("portal/", include("webhooks_app.portal.urls")),
    path("in/", include("webhooks_app.inbound.urls")),
]
