from django.contrib import admin
from django.contrib.auth.decorators import login_not_required
from django.db import transaction
from django.http import JsonResponse
from django.urls import include, path
from django.views.decorators.csrf import csrf_exempt

import webhooks_app


@transaction.non_atomic_requests
@login_not_required
@csrf_exempt
async def ship(request):
    event = await webhooks_app.aemit("order.shipped", {"item": request.POST["item"]}, tenant="acme")
    return JsonResponse({"id": event.id})


urlpatterns = [
    path("admin/", admin.site.urls),
    path("shop/ship/", ship),
    path("shop/", include("shop.urls")),
    path("webhooks/portal/", include("webhooks_app.portal.urls")),
    path("webhooks/in/", include("webhooks_app.inbound.urls")),
    path("webhooks/", include("webhooks_app.urls")),
]
