"""Serializers for endpoint health and status."""

from typing import Any

from rest_framework import serializers

from ...core.errors.causes import FixedBy
from ...core.monitoring.progress import Reason
from ...models import Endpoint, EndpointState
from ...ops.undelivered.concurrency import FIXES
from ...ops.undelivered.rate_limits import RATE_LIMIT_NAMES
from .fields import TextOrNull, Timestamp


class Breaker(serializers.Serializer):
    """The webhook's circuit breaker.

    While it is `open`, deliveries are held. While it is `half_open`, requests are sent to test the receiver.
    """

    state = serializers.ChoiceField(source="breaker", choices=EndpointState.Breaker.values)
    since = Timestamp(
        source="breaker_at", allow_null=True, help_text="When the state last changed. Null if it never has."
    )
    reason = TextOrNull(source="breaker_error", help_text="The error code that opened the breaker.")
    next_probe_at = Timestamp(
        source="probe_at",
        allow_null=True,
        help_text="The earliest time of the next request that tests the receiver. Null while the breaker is "
        "closed.",
    )
    successes = serializers.IntegerField(
        source="breaker_successes", help_text="Consecutive successful requests since the state last changed."
    )


class HealthFacts(serializers.Serializer):
    """The health of a webhook, without statistics."""

    id = serializers.CharField(source="endpoint.public_id")
    name = serializers.CharField(source="endpoint.description", allow_blank=True)
    enabled = serializers.BooleanField(source="endpoint.state.enabled")
    disabled_reason = serializers.CharField(source="endpoint.state.disabled_reason", allow_null=True)
    disabled_at = Timestamp(source="endpoint.state.disabled_at", allow_null=True)
    paused = serializers.BooleanField(source="endpoint.state.paused")
    is_working = serializers.BooleanField(
        source="endpoint.state.is_working",
        help_text="Whether an event has been delivered since the last failure. Until an event fails, a "
        "successful test counts too. A webhook that works can still be disabled or paused.",
    )
    breaker = Breaker(source="endpoint.state")
    consecutive_failures = serializers.IntegerField(
        source="endpoint.state.consecutive_failures", help_text="Failures since the last success."
    )
    failing_since = Timestamp(
        source="endpoint.state.first_failure_at",
        allow_null=True,
        help_text="The time of the first failure since the last success.",
    )
    disable_progress = serializers.FloatField(
        allow_null=True,
        help_text="How close the webhook is to being disabled, from 0 to 1. Null if its policy never "
        "disables it.",
    )
    warnings = serializers.IntegerField(
        source="endpoint.state.warnings",
        help_text="The number of warnings sent since the webhook started failing.",
    )
    health_warning = TextOrNull(
        source="endpoint.state.health_warning",
        help_text="The code of a problem to look into, such as `redirect`.",
    )
    last_success_at = Timestamp(source="endpoint.state.last_success_at", allow_null=True)
    polled_at = Timestamp(
        source="endpoint.state.polled_at",
        required=False,
        allow_null=True,
        help_text="When a consumer last polled a pull endpoint.",
    )
    last_failure_at = Timestamp(source="endpoint.state.last_failure_at", allow_null=True)
    latency_ms = serializers.IntegerField(
        source="endpoint.state.latency_ms",
        allow_null=True,
        help_text="The moving average of response times.",
    )
    window = serializers.IntegerField(
        help_text="The current limit on concurrent requests. The limit rises and falls with the "
        "receiver's responses, up to the webhook's `max_in_flight`. It is unrelated to a "
        "policy's retry `window`."
    )
    hold_until = Timestamp(
        allow_null=True,
        help_text="Deliveries are held until this time, because the receiver asked for a delay.",
    )


class ErrorCount(serializers.Serializer):
    """How often attempts failed with an error."""

    code = serializers.CharField()
    count = serializers.IntegerField()
    last_at = Timestamp()


class Latency(serializers.Serializer):
    """Percentiles of the response times, in milliseconds."""

    p50_ms = serializers.IntegerField(allow_null=True)
    p95_ms = serializers.IntegerField(allow_null=True)
    p99_ms = serializers.IntegerField(allow_null=True)


class Sample(serializers.Serializer):
    """The attempts that the statistics are based on."""

    attempts = serializers.IntegerField(help_text="The number of attempts.")
    since = Timestamp(allow_null=True, help_text="The time of the oldest attempt.")


class Cause(serializers.Serializer):
    """Why the latest attempts failed, or why deliveries are stalled."""

    code = serializers.CharField(help_text="Groups failures of the same kind, such as `certificate_expired`.")
    message = serializers.CharField(help_text="A description of the failure.")
    fix = serializers.CharField(help_text="How to resolve the failure.")
    fixed_by = serializers.ChoiceField(choices=[each.value for each in FixedBy], help_text="Who can fix it.")


class Undelivered(serializers.Serializer):
    """The events that the webhook has not received."""

    waiting = serializers.IntegerField(help_text="Pending deliveries that have never failed.")
    retrying = serializers.IntegerField(help_text="Pending deliveries whose last attempt failed.")
    missed = serializers.IntegerField(
        help_text="Events that failed permanently, or were not queued because the webhook was disabled. They "
        "count until they are recovered, are dismissed or pass their retention period."
    )
    is_capped = serializers.BooleanField(help_text="Whether counting stopped early, at about 2,000 events.")
    oldest_at = Timestamp(
        allow_null=True,
        help_text="When the oldest of the counted events occurred. A pending event that was delayed counts "
        "from the end of its delay.",
    )
    stalled_since = Timestamp(
        source="stall.since",
        allow_null=True,
        help_text="Since when a problem on the sender's side has kept due deliveries from being sent. Null "
        "unless that has lasted for 15 minutes, or all sending is paused.",
    )
    reason = serializers.ChoiceField(
        choices=[reason.value for reason in Reason],
        allow_null=True,
        help_text="Why the events are undelivered. Null if there are none.",
    )
    fixed_by = serializers.ChoiceField(
        choices=[party.value for party in FixedBy], allow_null=True, help_text="Who must act."
    )


class FirstAttemptWaits(serializers.Serializer):
    """How long the new events of the last 24 hours waited for their first attempt.

    A requested delay, a debounce and a batch's buffering time do not count.
    """

    deliveries = serializers.IntegerField(help_text="The number of deliveries that the figures cover.")
    is_sample = serializers.BooleanField(
        help_text="Whether those before the last 1,000 attempts are sampled."
    )
    median_seconds = serializers.FloatField()
    longest_seconds = serializers.FloatField(source="longest.seconds")
    longest_at = Timestamp(source="longest.until", help_text="When the longest wait ended.")


class ConcurrencyHold(serializers.Serializer):
    """The limit on concurrent requests that currently delays due deliveries."""

    limit = serializers.IntegerField()
    latency_ms = serializers.IntegerField(help_text="The moving average of response times.")
    reason = serializers.ChoiceField(choices=list(FIXES), help_text="Why the limit is not higher.")
    fix = serializers.CharField(help_text="What would help.")


class WebhookHealth(HealthFacts):
    """The health of a webhook, with statistics of its latest attempts.

    The statistics cover the attempts of the last 24 hours, up to 1,000. If that period has fewer than 100
    attempts, they cover the latest 100 instead. Test events are excluded, and so are the `webhook.ping`
    events that an open circuit breaker sends.
    """

    cause = Cause(
        allow_null=True,
        help_text="Why the webhook is stalled or failing, or null. An outage is kept until a success.",
    )
    undelivered = Undelivered(source="account")
    ever_matched = serializers.BooleanField(help_text="Whether any event has ever matched the webhook.")
    backlog_seconds = serializers.FloatField(help_text="How long the oldest due delivery has been waiting.")
    limited_by = serializers.ChoiceField(
        choices=RATE_LIMIT_NAMES,
        allow_null=True,
        help_text="The rate limit that currently delays due deliveries. Null if no rate limit delays them.",
    )
    concurrency_hold = ConcurrencyHold(source="account.concurrency_hold", allow_null=True)
    waits = FirstAttemptWaits(allow_null=True, help_text="Null if no delivery is covered.")
    success_rate = serializers.FloatField(
        source="sample.success_rate",
        allow_null=True,
        help_text="The fraction of attempts that succeeded, from 0 to 1. Null if there were no attempts.",
    )
    latency = Latency(source="sample.latency")
    recent_errors = ErrorCount(source="sample.errors", many=True, help_text="The ten most frequent errors.")
    sample = Sample()


class LastError(serializers.Serializer):
    """The last failed attempt."""

    at = Timestamp(source="last_failure_at", allow_null=True)
    code = serializers.CharField(source="last_error")

    def to_representation(self, instance: EndpointState) -> Any:
        """Return None for a webhook whose attempts have never failed."""
        return super().to_representation(instance) if instance.last_error else None


class Lag(serializers.Serializer):
    """A webhook's pending deliveries, including those awaiting a retry."""

    deliveries = serializers.IntegerField(help_text="The number of pending deliveries, counted up to 1,000.")
    more = serializers.BooleanField(help_text="Whether more than 1,000 deliveries are pending.")
    seconds = serializers.FloatField(help_text="How long the oldest due delivery has been waiting.")


class WebhookStatus(serializers.Serializer):
    """The progress of a webhook's deliveries."""

    id = serializers.CharField(source="endpoint.public_id")
    name = serializers.CharField(source="endpoint.description", allow_blank=True)
    ordering = serializers.ChoiceField(source="endpoint.ordering", choices=Endpoint.Ordering.values)
    delivering = serializers.BooleanField(help_text="Whether requests are being sent right now.")
    owner = serializers.CharField(
        allow_null=True,
        help_text="The worker that currently sends to this webhook, if the webhook uses `ordering`. This "
        "field is unrelated to an event's `owner`.",
    )
    delivered = serializers.IntegerField(
        source="endpoint.state.delivered", help_text="Successful deliveries."
    )
    retried = serializers.IntegerField(
        source="endpoint.state.retried", help_text="Failed attempts that were retried or will be."
    )
    failed = serializers.IntegerField(
        source="endpoint.state.failed",
        help_text="Failed attempts that were not retried. This field counts attempts, whereas "
        "`dead_lettered` counts deliveries.",
    )
    dead_lettered = serializers.IntegerField(
        source="endpoint.state.dead_lettered",
        help_text="Deliveries that finished without success. Despite the name, this count does not mean "
        "that their events were forwarded to another webhook.",
    )
    last_delivery_at = Timestamp(source="endpoint.state.last_success_at", allow_null=True)
    last_error = LastError(source="endpoint.state", allow_null=True)
    lag = Lag()
    undelivered = Undelivered(source="account")
