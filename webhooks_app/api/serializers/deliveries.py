"""Serializers for deliveries, attempts, replays and background jobs."""

from typing import Any

from django.utils import timezone
from drf_spectacular.utils import extend_schema_field
from rest_framework import serializers

from ...actions.deliveries.replay import SKIP_REASONS
from ...actions.deliveries.replay_selection import MAX_IDS, NEW, SAME, STATUSES
from ...actions.endpoints.fields import MAX_ID_LENGTH
from ...actions.jobs.bulk_retry import STATUSES as RETRYABLE_STATUSES
from ...core.matching.subscriptions import MAX_PATTERN_LENGTH, MAX_PATTERNS
from ...core.states import ERRORS, UNDELIVERED_STATES, State
from ...core.text.charsets import convert_to_utf8
from ...core.text.export_formats import CSV, MEDIA_TYPES
from ...core.text.search import MAX_SEARCH_LENGTH
from ...models import Attempt as AttemptRow
from ...models import Job as JobRow
from ...ops.jobs import WAIT_REASONS, count_remaining, describe_erasure, find_wait_reason, get_tenant_id
from .fields import (
    Array,
    Choice,
    ExactText,
    PageQuery,
    QueryInteger,
    StrictSerializer,
    Text,
    TextOrNull,
    TimeQuery,
    Timestamp,
)
from .filters import EventTypeFilter, WebhookIdFilter

STATES = [state.value for state in State]
_STATUS_HELP = (
    "Selects deliveries by status, which is broader than their `state`. `dead`: failed permanently, and "
    "never delivered. Canceled deliveries are not included. `failed`: not finished yet, because the last "
    "attempt failed and the delivery is still being retried."
)
_DUE_HELP = " Earlier delayed events that became due in the period are included too."
_SUCCEEDED_HELP = "`succeeded`: delivered at least once, even if it has been replayed since."


class DeliveryQuery(TimeQuery):
    """Filters for the list of a webhook's deliveries."""

    time_note = _DUE_HELP
    state = Choice(choices=STATES, help_text="Only deliveries in this state.")
    status = Choice(choices=list(STATUSES), help_text=f"{_STATUS_HELP} {_SUCCEEDED_HELP}")
    error = Choice(choices=sorted(ERRORS), source="last_error", help_text="Only deliveries with this error.")
    event_type = EventTypeFilter(max_length=128, help_text="Only deliveries of events of this type.")
    q = Text(
        max_length=MAX_SEARCH_LENGTH,
        help_text="Search by any ID in a request, or by the event's type, `subject` or `owner`, such as "
        "`order 4711`. Case is ignored. `*4711*` also searches the middle of older subjects.",
    )
    event_id = Text(max_length=64, help_text="Only deliveries of this event.")
    subject = ExactText(max_length=256, help_text="Only deliveries of events with exactly this subject.")
    owner_kind = ExactText(
        max_length=64, help_text="Only deliveries of events whose `owner` is of this kind."
    )
    owner_id = ExactText(max_length=128, help_text="Only deliveries of events whose `owner` has this ID.")


class AllDeliveriesQuery(DeliveryQuery):
    """Filters for the list of all deliveries."""

    webhook_id = WebhookIdFilter(max_length=MAX_ID_LENGTH, help_text="Only deliveries to this webhook.")
    tenant_id = ExactText(max_length=MAX_ID_LENGTH, help_text="Only deliveries to this tenant's webhooks.")


class Delivery(serializers.Serializer):
    """The delivery of one event to one webhook."""

    id = serializers.CharField(source="public_id")
    webhook_id = serializers.CharField(source="endpoint.public_id", read_only=True)
    event_id = serializers.CharField(source="event.public_id")
    event_type = serializers.CharField(source="event.type")
    state = serializers.ChoiceField(choices=STATES)
    attempts = serializers.IntegerField(help_text="The number of attempts made.")
    due_at = Timestamp(allow_null=True, help_text="When the next attempt is due. Null if there is none.")
    last_error = TextOrNull(
        help_text="Why the last attempt failed, or why the delivery finished without success. Otherwise "
        "null. A canceled delivery can have the reason `superseded`, `unsubscribed`, `event_cancelled` or "
        "`event_erased`."
    )
    first_delivered_at = Timestamp(allow_null=True)
    created_at = Timestamp()
    finished_at = Timestamp(allow_null=True)


class AttemptQuery(TimeQuery):
    """Filters for the list of a webhook's attempts."""

    status = Choice(choices=AttemptRow.Status.values, help_text="Only attempts with this status.")
    error = Choice(choices=sorted(ERRORS), help_text="Only attempts with this error.")
    http_status = QueryInteger(min_value=100, max_value=999, help_text="Only attempts with this HTTP status.")
    trigger = Choice(
        choices=AttemptRow.Trigger.values,
        help_text="Only attempts with this `trigger`, which is the reason why the attempt was made.",
    )
    event_type = EventTypeFilter(max_length=128, help_text="Only attempts with events of this type.")


class _ExportQuery(StrictSerializer):
    """Replaces a list's pagination parameters with the file format."""

    required_fields = ()

    def get_fields(self) -> dict[str, Any]:
        """Return the filters and `format`."""
        fields = {
            name: each for name, each in super().get_fields().items() if name not in ("limit", "cursor")
        }
        return {
            **fields,
            "format": Choice(choices=list(MEDIA_TYPES), default=CSV, help_text="CSV or JSON Lines."),
        }


class DeliveryExportQuery(_ExportQuery, AllDeliveriesQuery):
    """The filters and the format of an export of deliveries or of their attempts."""


class AttemptExportQuery(_ExportQuery, AttemptQuery):
    """The filters and the format of an export of a webhook's attempts."""


class ReplyHeader(serializers.Serializer):
    """A header of the receiver's response."""

    name = serializers.CharField(allow_blank=True)
    value = serializers.CharField(allow_blank=True)


class Reply(serializers.Serializer):
    """The beginning of the receiver's response. It is untrusted text: escape it wherever you show it."""

    headers = ReplyHeader(many=True)
    body = serializers.CharField(allow_blank=True)


class Sent(serializers.Serializer):
    """A record of the request that was sent."""

    body_sha256 = serializers.CharField(
        allow_null=True, help_text="The SHA-256 of the body, in hex. In a batch, it covers only this event."
    )
    signature = serializers.CharField(
        allow_null=True,
        help_text="The value of `webhook-signature`. Other signature headers follow on separate lines. A "
        "`sha256` signature is truncated, because an attacker could reuse the full value.",
    )
    target_ip = serializers.CharField(
        allow_null=True, help_text="The IP address that the request was sent to."
    )


class Attempt(serializers.Serializer):
    """A request to a webhook, and its result."""

    id = serializers.CharField(source="public_id", help_text="Sent as the header `webhook-delivery-id`.")
    webhook_id = serializers.CharField(source="endpoint.public_id", read_only=True)
    delivery_id = serializers.CharField(
        source="delivery.public_id",
        read_only=True,
        allow_null=True,
        help_text="Null for a test event, which has no delivery.",
    )
    event_id = serializers.CharField()
    event_type = serializers.CharField()
    number = serializers.IntegerField(help_text="The attempt's number within its delivery.")
    batch_id = serializers.CharField(
        source="batch_public_id",
        allow_null=True,
        help_text="Sent as the header `webhook-id` if the body was an array of events. Otherwise null.",
    )
    batch_size = serializers.IntegerField(allow_null=True, help_text="The number of events in that array.")
    trigger = serializers.ChoiceField(choices=AttemptRow.Trigger.values)
    status = serializers.ChoiceField(choices=AttemptRow.Status.values)
    error = TextOrNull(help_text="Why the attempt failed. Null if it succeeded.")
    detail = TextOrNull(help_text="A short code with details of the error, such as `refused` or `NOAUTH`.")
    http_status = serializers.IntegerField(allow_null=True)
    duration_ms = serializers.IntegerField()
    url = serializers.CharField(
        allow_blank=True, help_text="The first 100 characters of the URL. HTTPS URLs omit the query string."
    )
    reply = serializers.SerializerMethodField(
        help_text="The receiver's response. Null if you are not allowed to read the event. To save "
        "space, the response is empty for the failed attempts between a delivery's third "
        "attempt and its last, unless the operator has chosen to keep all responses."
    )
    request = serializers.SerializerMethodField(
        help_text="Details of the request. Null if you are not allowed to read the event."
    )
    trace_id = serializers.CharField(
        allow_null=True, help_text="The OpenTelemetry trace ID. Null if the attempt was not traced."
    )
    next_attempt_at = Timestamp(allow_null=True)
    created_at = Timestamp()

    @extend_schema_field(Sent(allow_null=True))
    def get_request(self, attempt: AttemptRow) -> dict[str, Any] | None:
        """Return the request details, or None if the caller is not allowed to read the event.

        The details are hidden because a short body could be guessed from its hash.
        """
        if attempt.pk in self.context.get("hide_responses_of", ()):
            return None
        digest = attempt.body_sha256
        return {
            "body_sha256": None if digest is None else bytes(digest).hex(),
            "signature": attempt.signature or None,
            "target_ip": attempt.target_ip,
        }

    @extend_schema_field(Reply(allow_null=True))
    def get_reply(self, attempt: AttemptRow) -> dict[str, Any] | None:
        """Return the response as text, or None if the caller is not allowed to read the event.

        The response is hidden because a receiver may echo the event's data.
        """
        if attempt.pk in self.context.get("hide_responses_of", ()):
            return None
        body = (
            convert_to_utf8(attempt.reply_body, attempt.reply_headers)
            .decode(errors="replace")
            .replace("\0", "")
        )
        headers = [{"name": name, "value": value} for name, value in attempt.reply_headers]
        return {"headers": headers, "body": body}


class MissedQuery(TimeQuery):
    """Filters for the list of missed events."""

    time_column = "occurred_at"
    time_note = _DUE_HELP


class MissedEvent(serializers.Serializer):
    """An event that the webhook should have received but has not received."""

    event_id = serializers.CharField(source="event.public_id")
    event_type = serializers.CharField(source="event.type")
    occurred_at = Timestamp(source="event.occurred_at")
    delivery_id = serializers.CharField(
        source="delivery.public_id",
        read_only=True,
        allow_null=True,
        help_text="Null if the event was never queued for this webhook.",
    )
    state = serializers.ChoiceField(
        source="delivery.state",
        choices=sorted(state.value for state in UNDELIVERED_STATES),
        read_only=True,
        allow_null=True,
        help_text="The delivery's final state. Null if there is no delivery.",
    )
    last_error = TextOrNull(
        source="delivery.last_error",
        help_text="Why the delivery finished without success. Null if the reason is unknown.",
    )


class Recover(StrictSerializer):
    """The time span to recover."""

    required_fields = ("since",)
    since = Timestamp(help_text=f"Recover events that were emitted at this time or later.{_DUE_HELP}")
    until = Timestamp(help_text="Recover events that were emitted before this time. Default: now.")


class Backfill(StrictSerializer):
    """The existing objects to send."""

    required_fields = ()
    events = Array(
        child=Text(max_length=MAX_PATTERN_LENGTH),
        max_length=MAX_PATTERNS,
        example='["order.created"]',
        help_text="Event types or patterns. Default: all that the webhook subscribes to.",
    )


class BackfillCount(serializers.Serializer):
    """The existing objects of one event type."""

    type = serializers.CharField()
    count = serializers.IntegerField(
        help_text="The number of objects. Those that are not published, or that the webhook's filters "
        "reject, are counted but not sent."
    )
    is_lower_bound = serializers.BooleanField(help_text="Whether there are too many to count them all.")


class BackfillCounts(serializers.Serializer):
    """What a backfill would send."""

    data = BackfillCount(many=True)


class BulkRetry(StrictSerializer):
    """Filters that select the deliveries to retry. All are optional."""

    required_fields = ()
    webhook_id = Text(max_length=MAX_ID_LENGTH, help_text="Only deliveries to this webhook.")
    status = Choice(
        choices=list(RETRYABLE_STATUSES),
        help_text=f"{_STATUS_HELP} Instead of a status, you can pass a final `state`, such as `exhausted`. "
        "Default: `dead`.",
    )
    error = Choice(choices=sorted(ERRORS), help_text="Only deliveries with this error.")
    event_type = Text(max_length=MAX_PATTERN_LENGTH, help_text="Only deliveries of events of this type.")
    since = Timestamp(help_text=f"Only events that were emitted at this time or later.{_DUE_HELP}")
    until = Timestamp(help_text="Only events that were emitted before this time.")


class Replay(StrictSerializer):
    """The events to replay: either `event_ids`, or `since` with an optional `until` and `status`."""

    required_fields = ()
    event_ids = Array(
        child=Text(max_length=64),
        min_length=1,
        max_length=MAX_IDS,
        example='["evt_…"]',
        help_text="The IDs of up to 100 events.",
    )
    since = Timestamp(help_text=f"Replay events that occurred at this time or later.{_DUE_HELP}")
    until = Timestamp(help_text="Replay events that occurred before this time. Default: now.")
    status = Choice(choices=list(STATUSES), help_text=f"{_STATUS_HELP} {_SUCCEEDED_HELP}")
    to = Text(
        max_length=MAX_ID_LENGTH,
        help_text="The ID of another webhook in the same environment, which receives the events instead. "
        "Only events that match its scope and filters are sent. `status` still refers to the deliveries of "
        "the webhook in the URL path.",
    )
    webhook_id = Choice(
        choices=[SAME, NEW],
        help_text="Whether replayed events keep their ID, which is sent in the `webhook-id` header. "
        "This field is not the ID of a webhook. `same` sends the event with its original ID. "
        "`new` sends a copy that has a new ID and a `replay` field. Default: the `replay_id` "
        "of the webhook's policy.",
    )


class Skipped(serializers.Serializer):
    """An event that the replay did not queue.

    An event is listed if you named it in `event_ids`, or if it has a delivery in the requested time range.
    """

    event_id = serializers.CharField()
    reason = serializers.ChoiceField(
        choices=SKIP_REASONS,
        help_text="`event_not_found`: you have no event with this ID. `not_subscribed`: the webhook does "
        "not subscribe to the event. `event_unavailable`: the event is expired, erased or past its "
        "retention period. `is_copy`: an earlier replay created the event, so replay the original instead. "
        "`delivery_in_flight`: the event is being sent right now. `superseded`: the webhook debounces, and a "
        "newer event has made this one obsolete. `event_cancelled`: the event was canceled or withdrawn.",
    )


class Queued(serializers.Serializer):
    """The result of a replay."""

    queued = serializers.IntegerField(help_text="The number of deliveries that were queued.")
    skipped = Skipped(many=True)


class JobQuery(PageQuery):
    """Filters for the list of jobs."""

    kind = Choice(choices=JobRow.Kind.values, help_text="Only jobs of this kind.")
    state = Choice(choices=JobRow.State.values, help_text="Only jobs in this state.")
    webhook_id = WebhookIdFilter(
        max_length=MAX_ID_LENGTH, source="endpoint__public_id", help_text="Only jobs of this webhook."
    )


class Job(serializers.Serializer):
    """A background job."""

    id = serializers.CharField(source="public_id")
    kind = serializers.ChoiceField(choices=JobRow.Kind.values)
    state = serializers.ChoiceField(choices=JobRow.State.values)
    webhook_id = serializers.CharField(
        source="endpoint.public_id",
        read_only=True,
        allow_null=True,
        help_text="Null if the job is not for a single webhook.",
    )
    tenant_id = serializers.SerializerMethodField(help_text="Null if the job is not for a single tenant.")
    total = serializers.IntegerField(
        allow_null=True,
        help_text="The number of items to process, such as events or deliveries. Null while unknown.",
    )
    done = serializers.IntegerField(
        help_text="The number of deliveries that were queued or made due, of events that were withdrawn or "
        "erased, or of tenants that got a broadcast."
    )
    skipped = serializers.IntegerField(
        help_text="The number of items that no longer needed processing when the job reached them."
    )
    superseded = serializers.IntegerField(
        help_text="How many of the skipped events were discarded by debouncing."
    )
    failed = serializers.IntegerField(
        help_text="How many of the objects that a backfill has skipped could not be prepared, because of "
        "an error on the sender's side."
    )
    remaining = serializers.SerializerMethodField(
        help_text="The number of items that the job has not reached. A canceled or failed job leaves them "
        "unchanged. Null if the number is unknown."
    )
    wait_reason = serializers.SerializerMethodField(
        help_text="Why the job waits: it is `queued`, was `interrupted` and will be continued, or waits for "
        "requests `in_flight`. The other values say why the webhook holds the deliveries that the job has "
        "queued, even if the job has finished. Null if nothing waits."
    )
    selection = serializers.SerializerMethodField(
        help_text="For an erasure, sentences that state its scope, and how many of its criteria matched no "
        "event. Null for other jobs."
    )
    created_at = Timestamp()
    started_at = Timestamp(allow_null=True)
    finished_at = Timestamp(allow_null=True)
    error = TextOrNull(help_text="Why the job failed. Null if it did not.")

    def get_selection(self, job: JobRow) -> str | None:
        """Return what an erasure covers."""
        return describe_erasure(job) or None

    def get_tenant_id(self, job: JobRow) -> str | None:
        """Return the tenant to which the job is limited."""
        return get_tenant_id(job)

    def get_remaining(self, job: JobRow) -> int | None:
        """Return the number of items that the job has not reached."""
        return count_remaining(job)

    @extend_schema_field(serializers.ChoiceField(choices=WAIT_REASONS, allow_null=True))
    def get_wait_reason(self, job: JobRow) -> str | None:
        """Return why the job or its deliveries wait."""
        return find_wait_reason(job, timezone.now())
