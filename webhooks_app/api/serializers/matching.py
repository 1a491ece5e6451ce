"""Serializers for testing which endpoints would receive an event."""

from rest_framework import serializers

from ...actions.endpoints.fields import ENVIRONMENTS, MAX_ID_LENGTH
from ...core.matching.subscriptions import EVENT_TYPE
from .channels import build_channels_field
from .fields import Choice, StrictSerializer, Text


class MatchRequest(StrictSerializer):
    """An event to test; it is neither stored nor sent."""

    required_fields = ("type",)
    type = Text(max_length=128, pattern=EVENT_TYPE.pattern, help_text="For example `order.paid`.")
    tenant_id = Text(
        max_length=MAX_ID_LENGTH,
        trim_whitespace=False,
        help_text="The event's tenant. Default: the API key's tenant.",
    )
    identity_id = Text(
        max_length=MAX_ID_LENGTH, trim_whitespace=False, help_text="A user or account of the tenant."
    )
    channels = build_channels_field(
        "The event's channels. An invalid name is accepted, but equals no webhook's channel.", pattern=""
    )
    environment = Choice(
        choices=ENVIRONMENTS, help_text="The event's environment. Default: the API key's environment."
    )

    def validate_type(self, value: str) -> str:
        """Validate the syntax of the event type."""
        if not EVENT_TYPE.fullmatch(value):
            raise serializers.ValidationError(
                "Must be an event type such as order.paid: words of A-Z a-z 0-9 _ separated by . - / or :"
            )
        return value


class Match(serializers.Serializer):
    """Whether a webhook would receive the event."""

    webhook_id = serializers.CharField(source="endpoint.public_id")
    matches = serializers.SerializerMethodField(help_text="Whether the webhook would receive the event.")
    reason = serializers.ChoiceField(
        choices=["scope", "environment", "event_type", "identity", "channel", "disabled"],
        allow_null=True,
        help_text="Why the webhook does not match. Null if it matches.",
    )

    def get_matches(self, match: object) -> bool:
        """Return whether the endpoint matches the event."""
        return getattr(match, "reason", None) is None


class Matches(serializers.Serializer):
    """Your webhooks that belong to the event's tenant, its partner or the platform, oldest first."""

    data = Match(many=True)
