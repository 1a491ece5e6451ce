"""Prometheus metrics for the whole installation at /v1/metrics. The OpenAPI document omits this route."""

from typing import Any

from django.http import HttpResponse
from rest_framework import serializers
from rest_framework.request import Request

from ...core.extras import install_command
from ...exceptions import PermissionDenied
from ..exceptions import ApiError
from ..schema import Operation
from ..serializers.fields import StrictSerializer
from .base import ApiViewSet


class MetricsQuery(StrictSerializer):
    """The options of a scrape."""

    count_unqueued = serializers.BooleanField(default=False)


class Metrics(ApiViewSet):
    """Serve metrics to callers with platform scope."""

    schema: Any = None

    @Operation("getMetrics", query=MetricsQuery)
    def list(self, request: Request) -> HttpResponse:
        """Get metrics."""
        if self.actor.scope != "platform" or self.actor.environment == "test":
            raise PermissionDenied(
                "Metrics cover all tenants and require platform access",
                fix="Use a live key whose scope is the platform.",
            )
        try:
            from ...ops.metrics import exposition
        except ModuleNotFoundError as error:
            raise ApiError(
                "misconfigured",
                "The package prometheus-client is not installed.",
                fix=f"Install the [prometheus] extra: {install_command('prometheus')}",
            ) from error
        content, media_type = exposition(
            request.headers.get("Accept", ""), count_unqueued=self.query["count_unqueued"]
        )
        return HttpResponse(content, content_type=media_type)
