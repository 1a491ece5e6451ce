"""/v1/stats: what became of attempts, over time and by whatever divides them."""

from datetime import timedelta
from typing import Any

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema
from rest_framework.request import Request
from rest_framework.response import Response

from ... import conf
from ...actions.access.quotas import searching
from ...actions.access.visible import get_endpoint, visible_endpoints
from ...db import transactions
from ...exceptions import InvalidRequest
from ...models import Statistic
from ...ops.statistics import TooMuch, statistics
from ..schema import Operation
from ..serializers.stats import Figures, StatsQuery
from .base import ApiViewSet


@extend_schema(tags=["Statistics"])
class StatsViewSet(ApiViewSet):
    """Counts of attempts."""

    @Operation("getStats", query=StatsQuery, response=Figures, errors=("webhook_not_found",), costly=True)
    def list(self, request: Request) -> Response:
        """Get statistics.

        Counts the attempts at your webhooks, their response times, and finished deliveries by final state.
        Counts are kept by the minute, later by the hour, for as long as events are. Tests and pings are
        excluded.
        """
        with searching(self.actor, "since"):
            try:
                span, by = self.query.get("interval"), self.query["group_by"]
                return self.respond_with_page(statistics(self._rows(), span=span, by=by, bounded=True))
            except TooMuch:
                told = "selects too many figures; choose less time, longer intervals or fewer groups"
                raise InvalidRequest([("since", told)]) from None

    def _rows(self) -> QuerySet[Statistic]:
        alias, asked = conf.current().DATABASE, self.query
        now = transactions.db_now(alias)
        rows = Statistic.objects.using(alias).filter(at__gte=asked.get("since", now - timedelta(days=1)))
        if "until" in asked:
            rows = rows.filter(at__lt=asked["until"])
        if "event_type" in asked:
            rows = rows.filter(event_type=asked["event_type"])
        whose: dict[str, Any] = {"endpoint_id__in": visible_endpoints(self.actor).values("pk")}
        if "webhook_id" in asked:
            whose = {"endpoint_id": get_endpoint(self.actor, asked["webhook_id"]).pk}
        return rows.filter(**whose)
