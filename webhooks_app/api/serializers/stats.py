"""Serializers for delivery statistics."""

from collections.abc import Mapping
from typing import Any

from drf_spectacular.utils import extend_schema_serializer
from rest_framework import serializers

from ...models import Statistic
from ...ops.statistics import DIMENSIONS, SPANS
from .fields import Choice, StrictSerializer, Text, Timestamp
from .filters import EventTypeFilter
from .health import Latency


class StatsQuery(StrictSerializer):
    """Filters and grouping for statistics."""

    required_fields = ()
    since = Timestamp(help_text="Only attempts from this time on. Default: 24 hours ago.")
    until = Timestamp(help_text="Only attempts before this time. Default: now.")
    interval = Choice(choices=SPANS, help_text="The size of each time bucket. Default: a single bucket.")
    group_by = Text(
        max_length=100, help_text=f"Comma-separated dimensions to group by: {', '.join(DIMENSIONS)}."
    )
    webhook_id = Text(max_length=30, help_text="Only attempts for this webhook.")
    event_type = EventTypeFilter(max_length=128, help_text="Only events of this type.")

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Validate `group_by` and the time range."""
        groups = [each.strip() for each in attrs.get("group_by", "").split(",") if each.strip()]
        if unknown := set(groups) - DIMENSIONS.keys():
            message = f"{sorted(unknown)[0]} is not one of {', '.join(DIMENSIONS)}."
            raise serializers.ValidationError({"group_by": [message]})
        if "since" in attrs and "until" in attrs and attrs["until"] <= attrs["since"]:
            raise serializers.ValidationError({"until": ["Must be later than since."]})
        return {**attrs, "group_by": frozenset(groups)}


# Generated clients depend on the released component name.
@extend_schema_serializer(component_name="Figures")
class IntervalStatistics(serializers.Serializer):
    """The statistics of one interval and group. A dimension is null unless `group_by` lists it."""

    at = Timestamp(allow_null=True, help_text="When the interval begins.")
    webhook_id = serializers.CharField(allow_null=True)
    tenant_id = serializers.CharField(allow_null=True, help_text="The webhook's tenant.")
    event_type = serializers.CharField(allow_null=True)
    http_status = serializers.IntegerField(
        allow_null=True,
        help_text="The HTTP status. Null if there was no response or results are not grouped by status.",
    )
    error = serializers.CharField(
        allow_null=True,
        help_text="The error code. Null if the attempts succeeded or results are not grouped by error.",
    )
    attempts = serializers.IntegerField()
    delivered = serializers.SerializerMethodField(help_text="Attempts that succeeded.")
    retried = serializers.SerializerMethodField(help_text="Attempts that failed and are retried.")
    failed = serializers.SerializerMethodField(
        help_text="Deliveries that finished without success, even if no request was sent. Cancelled "
        "deliveries are not counted."
    )
    final_states = serializers.SerializerMethodField(help_text="Finished deliveries, by final state.")
    latency = Latency(help_text="Percentiles of the response times, accurate to about 17%.")

    def get_delivered(self, stats: Any) -> int:
        """Return the number of successful attempts."""
        return int(stats.outcomes[Statistic.Outcome.DELIVERED])

    def get_retried(self, stats: Any) -> int:
        """Return the number of failed attempts that are retried."""
        return int(stats.outcomes[Statistic.Outcome.RETRIED])

    def get_failed(self, stats: Any) -> int:
        """Return the number of deliveries that finished without success, excluding cancelled deliveries."""
        return int(stats.outcomes[Statistic.Outcome.FAILED])

    def get_final_states(self, stats: Any) -> dict[str, int]:
        """Return the number of deliveries that finished in each state."""
        unsuccessful = {state: stats.final_states[state] for state in Statistic.STATE_COLUMNS}
        return {"delivered": self.get_delivered(stats), **unsuccessful}
