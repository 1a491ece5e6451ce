"""The page that `health_check.py` requests."""

from django.core.cache import cache
from django.db import connection
from django.http import HttpRequest, HttpResponse


def report_health(request: HttpRequest) -> HttpResponse:
    """Use the database, and the cache that holds the sessions. If either fails, the response is 500."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    cache.get("health")
    return HttpResponse("OK", content_type="text/plain")
