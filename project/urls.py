"""URLs of the demo project: the app at the root, the admin, and a page that says where to click."""

from django.contrib import admin
from django.urls import include, path
from django.views.decorators.csrf import csrf_exempt
from django.views.generic import TemplateView

from project.shop.visitors import enter

urlpatterns = [
    path("", csrf_exempt(TemplateView.as_view(template_name="shop/index.html")), name="index"),
    path("admin/", admin.site.urls),
    path("customer/<str:token>/", enter, name="customer"),
    path("webhooks/portal/", include("webhooks_app.portal.urls")),
    path("webhooks/in/", include("webhooks_app.inbound.urls")),
    path("", include("webhooks_app.urls")),
]
