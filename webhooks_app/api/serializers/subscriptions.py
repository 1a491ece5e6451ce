"""Subscriptions to topics: what a request may say of one, and how one is returned."""

from typing import Any, ClassVar

from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...actions.endpoints import authentication
from ...actions.endpoints.fields import ENVIRONMENTS, MAX_ID
from ...core.matching import EVENT_TYPE, MAX_PATTERN_LENGTH
from ...models import TopicSubscription
from ...topics.base import EARLIEST, LATEST
from ...topics.subscriptions import MAX_ATTRIBUTE
from .authentication import MAX_URL, Authentication, AuthenticationShown
from .fields import Choice, ExactText, Flag, Moment, OrNull, Strict, Text

_FIXED = "Cannot be changed. Create another subscription instead."
_URL = "The URL of a stream or queue, in the form that webhooks for the same broker have."


class SubscriptionInput(Strict):
    """The fields that a request may set at any time."""

    required_fields = ("url",)
    event_type = Text(
        max_length=MAX_PATTERN_LENGTH,
        pattern=EVENT_TYPE.pattern,
        allow_null=True,
        help_text="The type of events from records that are not CloudEvents; null refuses such records.",
    )
    tenant_id = ExactText(
        max_length=MAX_ID, allow_null=True, help_text="The tenant that all events belong to."
    )
    tenant_attribute = Text(
        max_length=MAX_ATTRIBUTE,
        pattern="[A-Za-z0-9]+",
        allow_null=True,
        help_text="Instead of `tenant_id`: the CloudEvents attribute that has it, such as `tenantid`.",
    )
    authentication = Authentication(
        allow_null=True, help_text="The login, a client certificate or a private authority; null = none."
    )
    enabled = Flag(help_text="`false` pauses reading. The topic keeps its records meanwhile.")


class SubscriptionCreate(SubscriptionInput):
    """A topic to read events from."""

    url = Text(max_length=MAX_URL, help_text=_URL)
    environment = Choice(choices=ENVIRONMENTS, help_text="Default: the key's, or else `live`.")

    def get_fields(self) -> dict[str, Any]:
        """Return the fields, and the one whose name is a word of Python's."""
        start = Choice(
            choices=[EARLIEST, LATEST],
            required=False,
            source="start",
            help_text="`latest`, the default: new records only; `earliest`: all that the topic holds. Queues "
            "only have `earliest`.",
        )
        return {**super().get_fields(), "from": start}


class SubscriptionUpdate(SubscriptionInput):
    """The fields to change; all others keep their values."""

    hints: ClassVar = dict.fromkeys(("url", "from", "environment"), _FIXED)
    keywords: ClassVar = {"additionalProperties": False, "minProperties": 1}


class Subscription(serializers.Serializer):
    """A topic that events are read from."""

    id = serializers.CharField(source="public_id")
    url = serializers.CharField()
    event_type = serializers.CharField(allow_null=True)
    tenant_id = serializers.CharField(allow_null=True)
    tenant_attribute = serializers.CharField(allow_null=True)
    environment = Choice(choices=ENVIRONMENTS)
    authentication = serializers.SerializerMethodField(help_text="Without secrets; null if there is none.")
    enabled = serializers.BooleanField()
    error = OrNull(help_text="Why the topic cannot be read at present. It is tried again every few seconds.")
    owner = OrNull(help_text="The worker that reads the topic, or was the last to do so.")
    lag = serializers.IntegerField(allow_null=True, help_text="Records that wait in the topic, if known.")
    events = serializers.IntegerField(help_text="Records that became events.")
    repeats = serializers.IntegerField(
        help_text="Records that were ignored because the event exists already."
    )
    refused = serializers.IntegerField(
        help_text="Records that could not become events; the admin lists them."
    )
    last_event_at = Moment(allow_null=True)
    created_at = Moment()
    updated_at = Moment()

    def get_fields(self) -> dict[str, Any]:
        """Return the fields, and the one whose name is a word of Python's."""
        return {**super().get_fields(), "from": Choice(choices=[EARLIEST, LATEST], source="start")}

    @extend_schema_field(AuthenticationShown(allow_null=True))
    def get_authentication(self, subscription: TopicSubscription) -> dict[str, Any] | None:
        """Return it as far as it may be read."""
        return authentication.readable(subscription.authentication)
