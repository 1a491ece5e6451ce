"""Models for consuming events from broker topics (`webhooks_app.topics`)."""

from django.db import models
from django.db.models import Q

from ..core.json import stored_json
from .tolerant_json import TolerantJsonModel


class TopicSubscription(TolerantJsonModel):
    """A subscription to a broker topic, with its tenant mapping and read positions.

    One worker at a time consumes the topic. That worker stores its token in `claim`. The claim expires at
    `next_at`, so the worker renews it periodically. If no worker has a claim, `next_at` is the earliest time
    at which a worker can claim the topic.
    """

    normalizers = {"authentication": stored_json.read_authentication, "positions": stored_json.read_object}

    class Start(models.TextChoices):
        EARLIEST = "earliest"
        LATEST = "latest"

    class Environment(models.TextChoices):
        LIVE = "live"
        TEST = "test"

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True, editable=False)
    url = models.CharField(max_length=2048)
    authentication = models.JSONField(
        null=True, help_text="Broker credentials and TLS certificates. Secrets are encrypted."
    )
    start = models.CharField(max_length=8, choices=Start, default=Start.LATEST)
    event_type = models.CharField(
        max_length=128,
        null=True,
        help_text="The type for records that are not CloudEvents. If null, they are rejected.",
    )
    tenant_id = models.CharField(
        max_length=128, null=True, help_text="The tenant of all events in the topic."
    )
    tenant_attribute = models.CharField(
        max_length=20, null=True, help_text="The attribute of a CloudEvent that names its tenant."
    )
    environment = models.CharField(max_length=8, choices=Environment, default=Environment.LIVE)
    enabled = models.BooleanField(default=True)
    positions = models.JSONField(default=dict, help_text="The last record read from each partition.")
    owner = models.CharField(
        max_length=64, default="", help_text="The worker that most recently claimed the topic."
    )
    claim = models.UUIDField(null=True)
    next_at = models.DateTimeField()
    events = models.BigIntegerField(default=0, help_text="Records that became events.")
    repeats = models.BigIntegerField(default=0, help_text="Duplicate records that were skipped.")
    # The number of records that were rejected. See `RefusedRecord`.
    refused = models.BigIntegerField(default=0)
    lag = models.BigIntegerField(null=True, help_text="Unread records in the topic. Null if unknown.")
    last_event_at = models.DateTimeField(null=True)
    # Since when the broker has reported unread records without delivering any. See `topics.stalls`.
    unread_since = models.DateTimeField(null=True)
    # The version of the subscription for which the rejected records were last retried, and the key of the
    # last record that was tried. The key is None if the retry has finished. See `topics.rejected`.
    retried_version = models.CharField(max_length=32, null=True)
    retried_until = models.BigIntegerField(null=True)
    error = models.CharField(
        max_length=80, default="", help_text="The error that currently prevents reading the topic."
    )
    created_at = models.DateTimeField()
    updated_at = models.DateTimeField()

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=Q(tenant_id__isnull=True) | Q(tenant_attribute__isnull=True),
                name="webhooks_topic_one_tenant",
            ),
        ]

    def __str__(self) -> str:
        return self.public_id


class RefusedRecord(models.Model):
    """A topic record that could not be converted to an event, with the reason."""

    id = models.BigAutoField(primary_key=True)
    subscription = models.ForeignKey(TopicSubscription, on_delete=models.CASCADE, related_name="records")
    record_id = models.CharField(max_length=256, help_text="The record's ID, or its partition and offset.")
    reason = models.CharField(max_length=200)
    # A `RejectionCode`, which selects the advice. None if it was not recorded.
    code = models.CharField(max_length=20, null=True)
    body = models.BinaryField()
    # The record's ID, content type and attributes as JSON text. None unless the record is kept whole.
    envelope = models.TextField(null=True)
    # Whom the record is about, so that the erasure of someone else spares it. Each is None if the record's
    # attributes do not say, or if it was not recorded.
    tenant_id = models.CharField(max_length=128, null=True)
    identity_id = models.CharField(max_length=128, null=True)
    subject = models.CharField(max_length=256, null=True)
    owner_kind = models.CharField(max_length=64, null=True)
    owner_id = models.CharField(max_length=128, null=True)
    size = models.PositiveIntegerField(help_text="The size of the full body in bytes.")
    refused_at = models.DateTimeField()

    class Meta:
        verbose_name = "rejected record"
        constraints = [
            models.UniqueConstraint(fields=["subscription", "record_id"], name="webhooks_refused_once"),
        ]
        indexes = [
            models.Index(fields=["refused_at"], name="webhooks_refused_age"),
            models.Index(
                fields=["subscription", "id"],
                name="webhooks_refused_whole",
                condition=Q(envelope__isnull=False),
            ),
        ]

    def __str__(self) -> str:
        return self.record_id
