"""Statistics of attempts."""

from collections.abc import Mapping
from typing import Any

from rest_framework import serializers

from ...models import Statistic
from ...ops.statistics import DIMENSIONS, SPANS
from .fields import Choice, Moment, Strict, Text
from .filters import EventTypeFilter
from .health import Latency


class StatsQuery(Strict):
    """What to count, and how to divide it."""

    required_fields = ()
    since = Moment(help_text="Only attempts from this time on. Default: 24 hours ago.")
    until = Moment(help_text="Only attempts before this time. Default: now.")
    interval = Choice(choices=SPANS, help_text="Divide the time into these parts. Default: one for all.")
    group_by = Text(
        max_length=100, help_text=f"Divide by any of these, separated by commas: {', '.join(DIMENSIONS)}."
    )
    webhook_id = Text(max_length=30, help_text="Only attempts at this webhook.")
    event_type = EventTypeFilter(max_length=128, help_text="Only events of this type.")

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Refuse unknown groups, and a time span that ends before it begins."""
        groups = [each.strip() for each in attrs.get("group_by", "").split(",") if each.strip()]
        if unknown := set(groups) - DIMENSIONS.keys():
            told = f"{sorted(unknown)[0]} is none of {', '.join(DIMENSIONS)}."
            raise serializers.ValidationError({"group_by": [told]})
        if "since" in attrs and "until" in attrs and attrs["until"] <= attrs["since"]:
            raise serializers.ValidationError({"until": ["Must be later than since."]})
        return {**attrs, "group_by": frozenset(groups)}


class Figures(serializers.Serializer):
    """The attempts of one interval and group; members that do not divide them are null."""

    at = Moment(allow_null=True, help_text="When the interval begins.")
    webhook_id = serializers.CharField(allow_null=True)
    tenant_id = serializers.CharField(allow_null=True, help_text="The webhook's tenant.")
    event_type = serializers.CharField(allow_null=True)
    http_status = serializers.IntegerField(allow_null=True, help_text="Null also where there was no reply.")
    error = serializers.CharField(allow_null=True, help_text="The error code; null also for successes.")
    attempts = serializers.IntegerField()
    delivered = serializers.SerializerMethodField(help_text="Attempts that succeeded.")
    retried = serializers.SerializerMethodField(help_text="Attempts that failed and are repeated.")
    failed = serializers.SerializerMethodField(
        help_text="Deliveries that failed permanently, with or without a request. Excludes cancelled ones."
    )
    final_states = serializers.SerializerMethodField(help_text="Finished deliveries, by final state.")
    latency = Latency(help_text="Percentiles of the response times, to within a sixth.")

    def get_delivered(self, figures: Any) -> int:
        """Return how many succeeded."""
        return int(figures.outcomes[Statistic.Outcome.DELIVERED])

    def get_retried(self, figures: Any) -> int:
        """Return how many are repeated."""
        return int(figures.outcomes[Statistic.Outcome.RETRIED])

    def get_failed(self, figures: Any) -> int:
        """Return the number of deliveries that failed permanently."""
        return int(figures.outcomes[Statistic.Outcome.FAILED])

    def get_final_states(self, figures: Any) -> dict[str, int]:
        """Return the number of deliveries that finished in each state."""
        unsuccessful = {state: figures.final_states[state] for state in Statistic.STATE_COLUMNS}
        return {"delivered": self.get_delivered(figures), **unsuccessful}
