from django.contrib import admin
from django.urls import include, path

urlpatterns = [
    path("admin/", admin.site.urls),
    path("shop/", include("shop.urls")),
    path("webhooks/portal/", include("webhooks_app.portal.urls")),
    path("webhooks/in/", include("webhooks_app.inbound.urls")),
    path("webhooks/", include("webhooks_app.urls")),
]
