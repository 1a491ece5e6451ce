from django.contrib import admin
from django.urls import include, path


def fail(request):
    raise RuntimeError("The project's own view has a bug.")


urlpatterns = [
    path("admin/", admin.site.urls),
    path("portal/", include("webhooks_app.portal.urls")),
    path("in/", include("webhooks_app.inbound.urls")),
    path("webhooks/", include("webhooks_app.urls")),
    path("fail/", fail),
]
