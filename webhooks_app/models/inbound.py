"""The models for events received from providers such as Stripe (`webhooks_app.inbound`)."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

# The errors of an event whose attempt ended without a result, and of one whose handler the worker lacked.
WORKER_LOST = "worker_lost"
HANDLER_MISSING = "handler_missing"
# The error of an event that has waited for a handler's lock for so long that its holder may be hung.
LOCK_UNAVAILABLE = "lock_unavailable"
# The error of an event whose handler has committed, but whose `on_commit()` callbacks have not all returned.
ON_COMMIT_FAILED = "on_commit_failed"
# The key of the signed query string in `InboundEvent.headers`. The colon prevents a clash with a real header.
QUERY_KEY = ":query"
# A key that some stored events have. If its value is "batch", the body is an array around the event.
BODY_FORM_KEY = ":legacy"


class InboundEvent(models.Model):
    """A verified event from a provider, with its processing state.

    The row is saved before the response is sent to the provider. `next_at` is the time at which a worker can
    next process the event. While a worker is processing the event, `claim` holds that worker's token and
    `next_at` is the time at which the claim expires.
    """

    class State(models.TextChoices):
        PENDING = "pending"
        PROCESSED = "processed"
        IGNORED = "ignored"
        FAILED = "failed"

    id = models.BigAutoField(primary_key=True)
    provider = models.CharField(max_length=64, help_text="The provider's name in the URL.")
    # Not nullable, because the unique constraint would treat NULL values as distinct.
    tenant_id = models.CharField(max_length=128, default="")
    event_id = models.CharField(max_length=256, help_text="The provider's event ID, or a hash of the body.")
    # Distinguishes events to which the provider gives the same ID. Null where the ID is sufficient.
    fingerprint = models.CharField(max_length=32, null=True)
    type = models.CharField(max_length=128)
    body = models.BinaryField(null=True, help_text="The raw request body. Null after an erasure.")
    headers = models.JSONField(default=dict)
    # The names of the handlers that must finish. Null if no process has had one. See `core.handler_plans`.
    handlers = models.JSONField(null=True)
    # If the row is a request that still has to be parsed, its encrypted headers and URLs. They are empty if
    # they could not be kept.
    unparsed_request = models.TextField(null=True)
    # The W3C Trace Context of the span that stored the event, while TRACING is on.
    traceparent = models.CharField(max_length=64, null=True)
    tracestate = models.TextField(null=True)
    state = models.CharField(max_length=16, choices=State, default=State.PENDING)
    attempts = models.PositiveIntegerField(default=0)
    repeats = models.PositiveIntegerField(default=0, help_text="The number of duplicates received.")
    next_at = models.DateTimeField(null=True, db_default=Now())
    claim = models.UUIDField(null=True)
    # The lock that the event waits for. See `inbound.locks`.
    lock_key = models.BigIntegerField(null=True)
    error = models.CharField(max_length=200, default="")
    received_at = models.DateTimeField(db_default=Now())
    started_at = models.DateTimeField(null=True, help_text="When the latest attempt started.")
    finished_at = models.DateTimeField(null=True)

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["event_id", "provider", "tenant_id"], name="webhooks_inbound_once"
            ),
        ]
        indexes = [
            models.Index(fields=["next_at"], name="webhooks_inbound_due", condition=Q(state="pending")),
            # See `inbound.turns`. The second condition keeps other queries off this index.
            models.Index(
                fields=["provider", "tenant_id", "next_at"],
                name="webhooks_inbound_turns",
                condition=Q(state="pending", provider__gt=""),
            ),
            models.Index(
                fields=["lock_key", "id"], name="webhooks_inbound_lock", condition=Q(lock_key__isnull=False)
            ),
            models.Index(fields=["received_at"], name="webhooks_inbound_age"),
            # Used to erase a tenant's data. The index stays empty in projects without tenants.
            models.Index(
                fields=["tenant_id", "id"], name="webhooks_inbound_tenant", condition=~Q(tenant_id="")
            ),
            # Used to rotate the master key. The index is normally empty.
            models.Index(
                fields=["id"], name="webhooks_inbound_unparsed", condition=Q(unparsed_request__isnull=False)
            ),
        ]

    def __str__(self) -> str:
        return f"{self.provider} {self.event_id}"


class HandlerRun(models.Model):
    """The record that a handler has finished an inbound event. It commits with the handler's writes.

    The rows are in the database that `db.routers.get_handler_database()` returns, which need not contain the
    events. An event is identified by its time of arrival too, because a restored database reuses keys.
    """

    id = models.BigAutoField(primary_key=True)
    event_received_at = models.DateTimeField()
    event_key = models.BigIntegerField()
    handler = models.CharField(max_length=256)
    has_unfinished_callbacks = models.BooleanField(default=False)

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                fields=["event_received_at", "event_key", "handler"], name="webhooks_handler_once"
            ),
        ]

    def __str__(self) -> str:
        return f"{self.handler} for inbound event {self.event_key}"
