"""The serializer for what became of an event at an endpoint."""

from rest_framework import serializers

from ...actions.deliveries.reasons import Reason
from .deliveries import Delivery


class Outcome(serializers.Serializer):
    """An event's delivery to a webhook, or the reason why there is none."""

    webhook_id = serializers.CharField(source="endpoint.public_id")
    delivery = Delivery(
        allow_null=True,
        help_text="Null if there is none. With replays under new IDs, this is a delivery that has succeeded, "
        "or else a pending one, or else the newest.",
    )
    reason = serializers.ChoiceField(
        choices=[reason.value for reason in Reason],
        allow_null=True,
        help_text="Why there is no delivery. Null if there is one. `not_fanned_out`: no worker has processed "
        "the event yet. `quarantined`: processing it failed. `event_cancelled`, `event_erased`: it was "
        "canceled, withdrawn or erased. `added_later`: the webhook is newer. `disabled`: it was disabled at "
        "the time. `scope`, `environment`, `event_type`, `identity`, `channel`, `filter`: this setting "
        "excludes the event. `payload_removed`, `payload_unavailable`: the filter cannot be checked, "
        "permanently or at the moment. `past_retention`: a delivery may have been pruned. `unknown`: no "
        "reason is known.",
    )
    by_current_settings = serializers.BooleanField(
        help_text="Whether `reason` is based on settings that may have changed since the event."
    )
    conditions = serializers.ListField(
        child=serializers.CharField(),
        help_text="The conditions of the filter that the event does not meet. The wording can change.",
    )
