"""Serializers for previewing a webhook's filters with recent events."""

from rest_framework import serializers

from ...core.matching.subscriptions import EVENT_PATTERN, MAX_PATTERN_LENGTH, MAX_PATTERNS
from .channels import build_channels_field
from .fields import Array, Object, StrictSerializer, Text


class FilterPreviewRequest(StrictSerializer):
    """Settings to try. An omitted field keeps the webhook's current value."""

    required_fields = ()
    events = Array(
        child=Text(max_length=MAX_PATTERN_LENGTH, pattern=EVENT_PATTERN.pattern),
        max_length=MAX_PATTERNS,
        example='["order.*"]',
        help_text="The event types to include.",
    )
    channels = build_channels_field("The channels to try. Null or `[]` allows all.")
    filter = Object(allow_null=True, help_text="The payload filter to try. Null allows all events.")


class FilterPreviewRow(serializers.Serializer):
    """Whether the webhook would receive an event."""

    event_id = serializers.CharField(source="event.public_id", help_text="The event's ID.")
    event_type = serializers.CharField(source="event.type", help_text="The event's type.")
    matches = serializers.BooleanField(help_text="Whether the webhook would receive the event.")
    reasons = serializers.ListField(
        child=serializers.CharField(),
        help_text="The conditions that the event does not meet, with its values. The wording can change.",
    )


class FilterPreview(serializers.Serializer):
    """The newest events of the selected types, newest first."""

    data = FilterPreviewRow(many=True)
    warnings = serializers.ListField(
        child=serializers.CharField(), help_text="Conditions that can never match or may be misread."
    )
