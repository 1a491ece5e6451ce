"""Serializers for the operations of a pull endpoint's consumer."""

from base64 import b64encode
from typing import Any

from rest_framework import serializers

from ...core.pull import DEFAULT_LIMIT, MAX_HOLD_SECONDS, MAX_LIMIT, MAX_REASON_LENGTH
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
    lease_id = serializers.CharField(
        help_text="Identifies the message in this pull. Send it to report a failure or extend the deadline."
    )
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
        "lease_id": message.lease_id,
        "headers": message.headers,
        "body": body,
        "encoding": encoding,
        "ordering_group": message.ordering_group,
    }


class PulledMessages(serializers.Serializer):
    """The messages, oldest first."""

    data = PulledMessage(many=True)


class _MessageId(Text):
    """A string whose characters are checked only once, when the action parses it."""

    def run_validation(self, data: Any) -> Any:
        """Skip DRF's validators."""
        return self.to_internal_value(data)


class AckRequest(StrictSerializer):
    """The messages that the consumer has processed."""

    required_fields = ("ids",)
    ids = Array(
        child=_MessageId(max_length=30),
        max_length=MAX_LIMIT,
        example='["dlv_01JZ8QK3T7V9X2B4D6F8H0J2M4"]',
        help_text="The `id` of each message.",
    )


class Acknowledged(serializers.Serializer):
    """The result of an acknowledgment."""

    acknowledged = serializers.ListField(
        child=serializers.CharField(), help_text="The IDs that this request marked as delivered."
    )


class _LeasesRequest(StrictSerializer):
    required_fields = ("lease_ids",)
    lease_ids = Array(
        child=_MessageId(max_length=63),
        max_length=MAX_LIMIT,
        example='["dlv_01JZ8QK3T7V9X2B4D6F8H0J2M4.0197d1798f47da7a2591a67a22090a84"]',
        help_text="The `lease_id` of each message.",
    )


class NackRequest(_LeasesRequest):
    """The messages that the consumer has failed to process."""

    reason = Text(
        required=False,
        allow_blank=True,
        max_length=MAX_REASON_LENGTH,
        help_text="Stored as the response of the attempt, if the request has only one message.",
    )


class Released(serializers.Serializer):
    """The result of a failure report."""

    released = serializers.ListField(
        child=serializers.CharField(), help_text="The IDs of the leases that this request has ended."
    )


class ExtendRequest(_LeasesRequest):
    """The messages for which the consumer needs more time."""

    seconds = Integer(
        required=False,
        min_value=1,
        max_value=MAX_HOLD_SECONDS,
        help_text="How long to keep the messages from now. The default is the time that a pull allows. "
        "The maximum keeps them until an hour after their pull.",
    )


class Extended(serializers.Serializer):
    """The result of an extension."""

    extended = serializers.ListField(
        child=serializers.CharField(), help_text="The IDs of the leases that last for the requested time."
    )
