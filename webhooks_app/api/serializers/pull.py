"""Serializers for pulling and acknowledging events."""

from base64 import b64encode
from typing import Any

from rest_framework import serializers

from ...core.pull import DEFAULT_LIMIT, MAX_LIMIT
from ...pipeline.pull import offer
from .fields import Array, Integer, StrictSerializer, Text


class PullRequest(StrictSerializer):
    """Options for a pull."""

    required_fields = ()
    limit = Integer(
        min_value=1, max_value=MAX_LIMIT, default=DEFAULT_LIMIT, help_text="The maximum number of messages."
    )


class PulledMessage(serializers.Serializer):
    """An event with the headers and the body that a request to a URL would have had."""

    id = serializers.CharField(help_text="The ID of the delivery. Send it to acknowledge the message.")
    headers = serializers.DictField(
        child=serializers.CharField(), help_text="Signed at the time of the pull."
    )
    body = serializers.CharField(
        allow_blank=True, help_text="The signed body. Verify it before you parse it."
    )
    encoding = serializers.ChoiceField(
        choices=["utf-8", "base64"],
        help_text="How `body` encodes the signed bytes: `base64` if they are not valid UTF-8.",
    )
    ordering_group = serializers.IntegerField(
        allow_null=True,
        help_text="Process the messages of this response that have the same number in order. Null if the "
        "message is unordered.",
    )


def serialize_message(message: offer.PulledMessage) -> dict[str, Any]:
    """Return the fields of `PulledMessage`, with the body as text."""
    try:
        body = message.body.decode()
        encoding = "utf-8"
    except UnicodeDecodeError:
        body = b64encode(message.body).decode()
        encoding = "base64"
    return {
        "id": message.id,
        "headers": message.headers,
        "body": body,
        "encoding": encoding,
        "ordering_group": message.ordering_group,
    }


class PulledMessages(serializers.Serializer):
    """The messages, oldest first."""

    data = PulledMessage(many=True)


class _DeliveryId(Text):
    """A string whose characters are checked only once, when the action parses it."""

    def run_validation(self, data: Any) -> Any:
        """Skip DRF's validators."""
        return self.to_internal_value(data)


class AckRequest(StrictSerializer):
    """The messages that the consumer has processed."""

    required_fields = ("ids",)
    ids = Array(
        child=_DeliveryId(max_length=30),
        max_length=MAX_LIMIT,
        example='["dlv_01JZ8QK3T7V9X2B4D6F8H0J2M4"]',
        help_text="The `id` of each message.",
    )


class Acknowledged(serializers.Serializer):
    """The result of an acknowledgment."""

    acknowledged = serializers.ListField(
        child=serializers.CharField(), help_text="The IDs that this request marked as delivered."
    )
