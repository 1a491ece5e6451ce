"""Serializers for events, event types and the audit log.

In this module, `owner` is an event's sequence owner: the object, such as an order, whose events are numbered
consecutively. It is unrelated to the tenant or partner that owns an endpoint.
"""

from collections.abc import Mapping
from typing import Any

from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...actions.endpoints.fields import ENVIRONMENTS, MAX_ID_LENGTH
from ...core.matching.channels import split_channels
from ...core.matching.subscriptions import EVENT_TYPE
from ...models import AuditEntry as AuditRow
from ...models import Event as EventRow
from .channels import build_channels_field
from .fields import Array, Choice, ExactText, Object, StrictSerializer, StringMap, Text, TimeQuery, Timestamp
from .filters import ActionFilter, EventTypeFilter

MAX_BATCH_EVENTS = 500


class OwnerInput(StrictSerializer):
    """The object that the event belongs to."""

    kind = ExactText(max_length=64, help_text="For example `order`.")
    id = ExactText(max_length=128, help_text="For example `42`.")


class EventCreate(StrictSerializer):
    """A new event."""

    required_fields = ("type", "data")
    type = Text(max_length=128, pattern=EVENT_TYPE.pattern, help_text="For example `order.paid`.")
    data = Object(help_text="The payload, sent unchanged. Integers of any size are preserved.")
    tenant_id = ExactText(max_length=128, help_text="The event's tenant. Default: the API key's tenant.")
    identity_id = ExactText(
        max_length=128, help_text="A user or account within the tenant; webhooks can filter by it."
    )
    channels = build_channels_field("Labels that webhooks can subscribe to.")
    owner = OwnerInput(
        help_text="The object that the event belongs to, such as an order. The events of each object are "
        "numbered consecutively."
    )
    subject = ExactText(max_length=256, help_text="What the event is about, such as an order number.")
    context = StringMap(
        help_text="Who or what caused the event, such as `actor` and `request_id`, in at most 1,024 bytes. "
        "Webhooks receive it, and can filter by it."
    )
    event_id = Text(
        max_length=64,
        help_text="An ID that you choose to prevent duplicates. If you send the same ID again, the existing "
        "event is returned.",
    )
    occurred_at = Timestamp(
        help_text="When the event occurred. It must be within the retention period and at most 1 hour in "
        "the future. Default: now."
    )
    expires_at = Timestamp(help_text="The event is not sent after this time.")
    deliver_at = Timestamp(
        help_text="The event is not sent before this time, and can be canceled until then. It must be within "
        "the retention period. A time in the past has no effect."
    )
    environment = Choice(
        choices=ENVIRONMENTS, help_text="The event's environment. Default: the API key's environment."
    )


class EventAccepted(serializers.Serializer):
    """A created event."""

    id = serializers.CharField(help_text="Sent to webhooks as the header `webhook-id`.")
    sequence = serializers.IntegerField(
        allow_null=True,
        help_text="The event's position among the events with the same `owner`. Null if the event has no "
        "`owner`.",
    )
    created = serializers.BooleanField(help_text="False if the `event_id` already existed.")


class EventBatch(StrictSerializer):
    """Several new events."""

    events = Array(
        child=EventCreate(), min_length=1, max_length=MAX_BATCH_EVENTS, help_text="Up to 500 events."
    )


class EventsAccepted(serializers.Serializer):
    """The created events, in the order of the request."""

    data = EventAccepted(many=True)


class EventQuery(TimeQuery):
    """Filters for the list of events."""

    time_column = "occurred_at"
    type = EventTypeFilter(max_length=128, help_text="Only events of this type.")
    tenant_id = ExactText(max_length=128, help_text="Only events of this tenant.")
    identity_id = ExactText(max_length=128, help_text="Only events for this user or account.")
    subject = ExactText(max_length=256, help_text="Only events with exactly this subject.")
    owner_kind = ExactText(
        max_length=64,
        help_text="Only events whose `owner` (the object that the event belongs to) is of this kind, "
        "such as `order`.",
    )
    owner_id = ExactText(
        max_length=128, help_text="Only events whose `owner` has this ID. Requires `owner_kind`."
    )

    def validate(self, attrs: Mapping[str, Any]) -> Mapping[str, Any]:
        """Require `owner_kind` when `owner_id` is set."""
        if "owner_id" in attrs and "owner_kind" not in attrs:
            raise serializers.ValidationError({"owner_kind": ["Must be given with owner_id."]})
        return super().validate(attrs)


class Owner(serializers.Serializer):
    """The object that the event belongs to."""

    kind = serializers.CharField()
    id = serializers.CharField()


class Event(serializers.Serializer):
    """An event, without its data."""

    id = serializers.CharField(source="public_id")
    type = serializers.CharField()
    tenant_id = serializers.CharField(allow_null=True)
    partner_id = serializers.CharField(allow_null=True)
    identity_id = serializers.CharField(allow_null=True)
    channels = serializers.SerializerMethodField(help_text="Labels that webhooks can subscribe to.")
    owner = serializers.SerializerMethodField(
        help_text="The object that the event belongs to, such as an order. It is not the tenant or the "
        "owner of a webhook."
    )
    sequence = serializers.IntegerField(allow_null=True)
    subject = serializers.CharField(allow_null=True)
    environment = serializers.ChoiceField(choices=ENVIRONMENTS)
    occurred_at = Timestamp()
    recorded_at = Timestamp()
    expires_at = Timestamp(allow_null=True)
    deliver_at = Timestamp(allow_null=True, help_text="Null unless the event was delayed.")
    cancelled_at = Timestamp(allow_null=True, help_text="Null unless the event was canceled or withdrawn.")

    def get_channels(self, event: EventRow) -> list[str]:
        """Return the channels as a list."""
        return list(split_channels(event.channels))

    @extend_schema_field(Owner(allow_null=True))
    def get_owner(self, event: EventRow) -> dict[str, str | None] | None:
        """Return the sequence owner's kind and ID, or None."""
        return None if event.owner_id is None else {"kind": event.owner_kind, "id": event.owner_id}


class EventDetail(Event):
    """An event with its data."""

    sequence_id = serializers.SerializerMethodField(
        help_text="Identifies the sequence that `sequence` belongs to, as in deliveries. Null if the event "
        "has no number, a worker has not processed it yet, or its payload has been removed."
    )
    context = serializers.SerializerMethodField(
        help_text="Who or what caused the event. Null if it has no context, or its payload has been removed."
    )
    type_version = serializers.SerializerMethodField(
        help_text="The version of the type in which the event was emitted, and which `data` has. Null once "
        "the payload has been removed."
    )
    data = serializers.SerializerMethodField(
        help_text="The payload. For a tenant or partner, redacted fields are dropped or hashed as in "
        "deliveries. Null once it has been removed."
    )

    def get_sequence_id(self, event: EventRow) -> str | None:
        """Return the sequence ID, which the view has read from the body."""
        sequence_id: str | None = self.context["sequence_id"]
        return sequence_id

    def get_context(self, event: EventRow) -> dict[str, str] | None:
        """Return the event's context, which the view has read from the body."""
        context: dict[str, str] | None = self.context["context"]
        return context

    def get_type_version(self, event: EventRow) -> int | None:
        """Return the type's version, which the view has read from the body."""
        type_version: int | None = self.context["type_version"]
        return type_version

    @extend_schema_field(OpenApiTypes.ANY)
    def get_data(self, event: EventRow) -> Any:
        """Return the event's data, which the view has read from the stored body."""
        return self.context["data"]


@extend_schema_field(OpenApiTypes.ANY)
class AnyField(serializers.ReadOnlyField):
    """A value of any type."""


class EvidenceHop(serializers.Serializer):
    """One link in the hash chain, which records one attempt."""

    entry = serializers.DictField(
        help_text="The attempt's details. Its `payload` field is a digest of what was sent, keyed with "
        "`salt`."
    )
    hash = serializers.CharField(help_text="The SHA-256 of the previous hash and the entry, in hex.")
    salt = serializers.CharField(
        allow_null=True,
        help_text="The key of the digest in `entry.payload`, in hex. Null after the event's data is removed.",
    )
    body_sha256 = serializers.CharField(
        allow_null=True, help_text="The SHA-256 of the request body, in hex. Null after the hash is removed."
    )


class Evidence(serializers.Serializer):
    """A hash chain that records the attempts to deliver an event."""

    scheme = serializers.CharField()
    event_id = serializers.CharField()
    hops = EvidenceHop(many=True)


class EventType(serializers.Serializer):
    """An event type that webhooks can subscribe to."""

    name = serializers.CharField()
    description = serializers.CharField(allow_blank=True)
    permission = serializers.CharField(
        allow_null=True, help_text="The permission required to receive these events, if any."
    )
    title = serializers.CharField(allow_blank=True)
    version = serializers.IntegerField(
        help_text="The schema version. It increases with each breaking change."
    )
    versions = serializers.ListField(
        source="available_versions",
        child=serializers.IntegerField(),
        help_text="The versions that a webhook can choose in `event_versions`, oldest first.",
    )
    schema = AnyField(source="sent_schema", help_text="The JSON Schema of `data`, if there is one.")
    personal = serializers.ListField(
        source="current_personal",
        child=serializers.CharField(),
        help_text="The fields that contain personal data. They are sent only to webhooks that list them in "
        "`acknowledged_fields`.",
    )
    example = AnyField(source="sent_example", help_text="An example of `data`, if there is one.")


class EventTypes(serializers.Serializer):
    """The registered event types that are not retired, sorted by name. Other types can be sent too."""

    data = EventType(many=True)


class EventSamples(serializers.Serializer):
    """Recent events of one type, or else its example."""

    is_example = serializers.BooleanField(help_text="Whether `data` holds an example instead of real events.")
    data = serializers.ListField(
        child=AnyField(),
        help_text="Up to three request bodies in the `envelope` format, newest first. The list is empty if "
        "there is neither an event nor an example.",
    )


class AuditQuery(TimeQuery):
    """Filters for the audit log."""

    action = ActionFilter(max_length=64, help_text="Only this action, such as `webhook.updated`.")
    target_id = ExactText(max_length=MAX_ID_LENGTH, help_text="Only changes to this object.")
    tenant_id = ExactText(max_length=MAX_ID_LENGTH, help_text="Only changes that concern this tenant.")


class AuditActor(serializers.Serializer):
    """Who made the change."""

    kind = serializers.CharField(
        help_text="`key`, `staff`, `command`, `system`, or a kind that the operator has defined."
    )
    id = serializers.CharField(
        allow_null=True,
        help_text="The actor's ID. If the actor is not an API key, the ID is null unless you are an "
        "operator.",
    )


class AuditTarget(serializers.Serializer):
    """The object that was changed."""

    type = serializers.CharField(help_text="`webhook`, `api_key`, `job` or `installation`.")
    id = serializers.CharField(allow_blank=True)


class AuditEntry(serializers.Serializer):
    """An entry in the audit log."""

    id = serializers.CharField(source="public_id")
    action = serializers.CharField()
    actor = serializers.SerializerMethodField(help_text="Who made the change.")
    target = serializers.SerializerMethodField(help_text="The object that was changed.")
    tenant_id = serializers.CharField(allow_null=True)
    partner_id = serializers.CharField(allow_null=True)
    request_id = serializers.CharField(allow_blank=True)
    details = Object(help_text="The IDs and settings involved in the change.")
    created_at = Timestamp()

    @extend_schema_field(AuditActor)
    def get_actor(self, entry: AuditRow) -> dict[str, Any]:
        """Return the actor. Only operators see the IDs of actors other than API keys."""
        is_id_hidden = entry.actor_kind != "key" and not self.context["is_operator"]
        return {"kind": entry.actor_kind, "id": None if is_id_hidden else entry.actor_id}

    @extend_schema_field(AuditTarget)
    def get_target(self, entry: AuditRow) -> dict[str, str]:
        """Return the type and ID of the changed object."""
        return {"type": entry.target_type, "id": entry.target_id}
