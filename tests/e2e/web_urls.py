"""The URLs of the test suite, and a view that reports how many pooled connections are in use."""

from django.conf import settings
from django.db import connection, transaction
from django.http import JsonResponse
from django.urls import path

from tests import urls
from tests.support.plugins import network

network.install()
network.name_servers.append(settings.SITE["name_server"])


@transaction.non_atomic_requests
def count_used_connections(request):
    statistics = connection.pool.get_stats()
    return JsonResponse(statistics["pool_size"] - statistics["pool_available"], safe=False)


urlpatterns = [path("used-connections", count_used_connections), *urls.urlpatterns]
