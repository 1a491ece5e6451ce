"""Serializers for erasures."""

from rest_framework import serializers

from ...actions.retention.erase_criteria import MAX_EVENT_IDS, MAX_LENGTHS
from .deliveries import Job
from .events import OwnerInput
from .fields import Array, Boolean, ExactText, StrictSerializer, Text

MAX_OWNERS_PER_REQUEST = 1_000


class ErasureCreate(StrictSerializer):
    """The events to erase. An event must match all of the fields, and at least one is required."""

    required_fields = ()
    owners = Array(
        child=OwnerInput(),
        max_length=MAX_OWNERS_PER_REQUEST,
        help_text="Events with one of these owners. A kind can include its model's app, as in `shop.order`.",
    )
    event_ids = Array(
        child=Text(max_length=64),
        max_length=MAX_EVENT_IDS,
        help_text="Events with one of these IDs, and their replay copies.",
    )
    tenant_id = ExactText(
        max_length=MAX_LENGTHS["tenant_id"],
        help_text="Events of this tenant. A partner needs it. So does the platform to confirm an erasure, "
        "unless it sets `all_tenants` or selects generated event IDs.",
    )
    identity_id = ExactText(max_length=MAX_LENGTHS["identity_id"], help_text="Events with this identity.")
    subject = ExactText(max_length=MAX_LENGTHS["subject"], help_text="Events with this subject.")
    channel = ExactText(max_length=MAX_LENGTHS["channel"], help_text="Events that have this channel.")
    all_tenants = Boolean(help_text="Set this to true to erase the matching events of all tenants.")
    confirm = Boolean(help_text="Set this to true to erase the payloads. By default, they are only counted.")


class Erasure(serializers.Serializer):
    """The size of an erasure, and its job."""

    payloads = serializers.IntegerField(
        allow_null=True, help_text="The number of matching payloads. Null if counting took too long."
    )
    selection = serializers.CharField(
        help_text="Sentences that state the erasure's scope, the criteria that match no event, and any "
        "payloads whose owner is ambiguous."
    )
    unmatched = serializers.ListField(
        child=serializers.CharField(),
        allow_null=True,
        help_text="The owners, written as `kind/id`, and the event IDs that match no event. Null if counting "
        "took too long.",
    )
    job = Job(allow_null=True, help_text="The job that erases them. Null unless `confirm` was true.")
