"""Delivery statistics at /v1/stats, grouped by time and other dimensions."""

from datetime import timedelta
from typing import Any

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ...actions.access.quotas import limit_query_time
from ...actions.access.visible import get_endpoint, visible_endpoints
from ...db import transactions
from ...exceptions import InvalidRequest
from ...models import Statistic
from ...ops.statistics import TooManyGroups, aggregate_statistics
from ..schema import Operation
from ..serializers.stats import IntervalStatistics, StatsQuery
from .base import ApiViewSet


@extend_schema(tags=["Statistics"])
class StatsViewSet(ApiViewSet):
    """Counts of attempts."""

    @Operation(
        "getStats",
        query=StatsQuery,
        response=IntervalStatistics,
        errors=("webhook_not_found",),
        is_expensive=True,
    )
    def list(self, request: Request) -> Response:
        """Get statistics.

        Returns attempt counts, response times and finished deliveries by final state. Statistics are stored
        per minute and later aggregated per hour. They are retained as long as events are. Test events and
        `webhook.ping` events are excluded.
        """
        # Limit the query's duration. A timeout is reported as an error in the `since` parameter.
        with limit_query_time(self.actor, "since"):
            try:
                interval, dimensions = self.query.get("interval"), self.query["group_by"]
                return self.respond_with_page(
                    aggregate_statistics(
                        self._filter_statistics(), span=interval, by=dimensions, bounded=True
                    )
                )
            except TooManyGroups:
                message = "selects too much data; choose a shorter range, longer intervals or fewer groups"
                raise InvalidRequest([("since", message)]) from None

    def _filter_statistics(self) -> QuerySet[Statistic]:
        query = self.query
        now = transactions.db_now()
        rows = Statistic.objects.filter(at__gte=query.get("since", now - timedelta(days=1)))
        if "until" in query:
            rows = rows.filter(at__lt=query["until"])
        if "event_type" in query:
            rows = rows.filter(event_type=query["event_type"])
        endpoint_filter: dict[str, Any] = {"endpoint_id__in": visible_endpoints(self.actor).values("pk")}
        if "webhook_id" in query:
            endpoint_filter = {"endpoint_id": get_endpoint(self.actor, query["webhook_id"]).pk}
        return rows.filter(**endpoint_filter)
