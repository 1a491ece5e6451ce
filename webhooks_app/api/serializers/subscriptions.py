"""Serializers for topic subscriptions, which read records from a broker and turn them into events."""

from typing import Any, ClassVar

from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...actions.endpoints import authentication
from ...actions.endpoints.fields import ENVIRONMENTS, MAX_ID_LENGTH
from ...core.errors.topics import get_topic_fix
from ...core.matching.subscriptions import EVENT_TYPE, MAX_PATTERN_LENGTH
from ...models import TopicSubscription
from ...topics.base import EARLIEST, LATEST
from ...topics.subscriptions import MAX_ATTRIBUTE_LENGTH
from .authentication import MAX_URL_LENGTH, Authentication, AuthenticationShown
from .fields import Boolean, Choice, ExactText, StrictSerializer, Text, TextOrNull, Timestamp

_IMMUTABLE_HINT = "Cannot be changed. Create another subscription instead."
_URL_HELP = "The URL of a stream or queue, in the same format as a webhook URL for that broker."


class SubscriptionInput(StrictSerializer):
    """The fields shared by create and update requests."""

    required_fields = ("url",)
    event_type = Text(
        max_length=MAX_PATTERN_LENGTH,
        pattern=EVENT_TYPE.pattern,
        allow_null=True,
        help_text="The event type for records that are not CloudEvents. If this field is null, such records "
        "are rejected.",
    )
    tenant_id = ExactText(
        max_length=MAX_ID_LENGTH, allow_null=True, help_text="The tenant that all events belong to."
    )
    tenant_attribute = Text(
        max_length=MAX_ATTRIBUTE_LENGTH,
        pattern="[A-Za-z0-9]+",
        allow_null=True,
        help_text="The CloudEvents attribute that contains each event's tenant ID, such as `tenantid`. Use "
        "it instead of `tenant_id`.",
    )
    authentication = Authentication(
        allow_null=True, help_text="A login, client certificate or private CA, or null for none."
    )
    enabled = Boolean(help_text="`false` pauses reading. The topic keeps its records meanwhile.")


class SubscriptionCreate(SubscriptionInput):
    """A topic to read events from."""

    url = Text(max_length=MAX_URL_LENGTH, help_text=_URL_HELP)
    environment = Choice(
        choices=ENVIRONMENTS,
        help_text="The environment of the events. Default: the API key's environment, or `live` if the key "
        "has none.",
    )

    def get_fields(self) -> dict[str, Any]:
        """Add `from`, which cannot be declared as an attribute because it is a Python keyword."""
        start = Choice(
            choices=[EARLIEST, LATEST],
            required=False,
            source="start",
            help_text="Where to start reading. `latest`, the default, reads only new records. `earliest` "
            "reads all retained records. If the URL names a queue, such as a RabbitMQ queue, only "
            "`earliest` is supported.",
        )
        return {**super().get_fields(), "from": start}


class SubscriptionUpdate(SubscriptionInput):
    """The fields to change; all others keep their values."""

    unknown_field_hints: ClassVar = dict.fromkeys(("url", "from", "environment"), _IMMUTABLE_HINT)
    schema_keywords: ClassVar = {"additionalProperties": False, "minProperties": 1}


class Subscription(serializers.Serializer):
    """A topic that events are read from."""

    id = serializers.CharField(source="public_id")
    url = serializers.CharField()
    event_type = serializers.CharField(allow_null=True)
    tenant_id = serializers.CharField(allow_null=True)
    tenant_attribute = serializers.CharField(allow_null=True)
    environment = Choice(choices=ENVIRONMENTS)
    authentication = serializers.SerializerMethodField(
        help_text="The authentication settings without secrets, or null."
    )
    enabled = serializers.BooleanField()
    error = TextOrNull(
        help_text="Why the topic cannot be read right now. The worker retries every few seconds."
    )
    fix = serializers.SerializerMethodField(
        help_text="How to resolve the error, and who can do so. Null if there is no advice."
    )
    owner = TextOrNull(
        help_text="The name of the worker that reads the topic, or that read it last. This field is "
        "unrelated to an event's `owner`."
    )
    lag = serializers.IntegerField(
        allow_null=True, help_text="The number of unread records in the topic, if known."
    )
    events = serializers.IntegerField(help_text="Records that became events.")
    repeats = serializers.IntegerField(
        help_text="Records that were ignored because the event exists already."
    )
    refused = serializers.IntegerField(
        help_text="Records that were rejected because they could not become events. The Django admin lists "
        "them. They are tried again after each update of the subscription."
    )
    last_event_at = Timestamp(allow_null=True)
    created_at = Timestamp()
    updated_at = Timestamp()

    def get_fields(self) -> dict[str, Any]:
        """Add `from`, which cannot be declared as an attribute because it is a Python keyword."""
        return {**super().get_fields(), "from": Choice(choices=[EARLIEST, LATEST], source="start")}

    def get_fix(self, subscription: TopicSubscription) -> str | None:
        """Return the advice for the current error."""
        return get_topic_fix(subscription.error) or None

    @extend_schema_field(AuthenticationShown(allow_null=True))
    def get_authentication(self, subscription: TopicSubscription) -> dict[str, Any] | None:
        """Return the authentication settings without secrets."""
        return authentication.show_authentication(self.context.get("actor"), subscription.authentication)
