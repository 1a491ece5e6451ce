"""Serializers for broadcasts."""

from rest_framework import serializers

from ...actions.endpoints.fields import ENVIRONMENTS
from ...core.matching.subscriptions import EVENT_TYPE
from .channels import build_channels_field
from .fields import Choice, Object, StrictSerializer, Text, Timestamp


class BroadcastCreate(StrictSerializer):
    """An event for every tenant."""

    required_fields = ("type", "data")
    type = Text(max_length=128, pattern=EVENT_TYPE.pattern, help_text="For example `terms.updated`.")
    data = Object(help_text="The payload, which every tenant receives unchanged.")
    channels = build_channels_field("Labels that webhooks can subscribe to.")
    event_id = Text(
        max_length=64,
        help_text="An ID that you choose to prevent duplicates. If you send the same ID again, the existing "
        "broadcast is returned, and resumed if it has failed.",
    )
    expires_at = Timestamp(help_text="The events are not created or sent after this time.")
    environment = Choice(
        choices=ENVIRONMENTS, help_text="The events' environment. Default: the API key's environment."
    )


class BroadcastAccepted(serializers.Serializer):
    """A created broadcast."""

    job_id = serializers.CharField(help_text="The job that creates the events.")
    created = serializers.BooleanField(help_text="False if the `event_id` already existed.")
