"""Mount every URLconf that the running release has."""

from importlib.util import find_spec

from django.contrib import admin
from django.urls import include, path

urlpatterns = [path("admin/", admin.site.urls), path("webhooks/", include("webhooks_app.urls"))]
if find_spec("webhooks_app.portal"):
    urlpatterns += [
        path("portal/", include("webhooks_app.portal.urls")),
        path("in/", include("webhooks_app.sources.urls")),
    ]
