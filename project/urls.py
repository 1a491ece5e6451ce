"""URL configuration for the example project."""

from django.contrib import admin
from django.urls import include, path
from django.views.decorators.csrf import csrf_exempt
from django.views.generic import TemplateView

from project.health import report_health
from project.shop.visitors import log_in_customer

urlpatterns = [
    path("", csrf_exempt(TemplateView.as_view(template_name="shop/index.html")), name="index"),
    path("health/", report_health, name="health"),
    path("admin/", admin.site.urls),
    path("customer/<str:token>/", log_in_customer, name="customer"),
    path("webhooks/portal/", include("webhooks_app.portal.urls")),
    path("webhooks/in/", include("webhooks_app.inbound.urls")),
    path("", include("webhooks_app.urls")),
]
