"""Topics of brokers that events are read from (`webhooks_app.topics`)."""

from django.db import models
from django.db.models import Q

from ..core import stored
from .by_hand import ReadableJson


class TopicSubscription(ReadableJson):
    """A topic, whose events these are, and how far they are read.

    One worker at a time reads it: it has the `claim` until `next_at`, and prolongs it. When nobody has one,
    `next_at` is from when on somebody may.
    """

    readers = {"authentication": stored.authentication, "positions": stored.members}

    class Start(models.TextChoices):
        EARLIEST = "earliest"
        LATEST = "latest"

    class Environment(models.TextChoices):
        LIVE = "live"
        TEST = "test"

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True, editable=False)
    url = models.CharField(max_length=2048)
    authentication = models.JSONField(null=True, help_text="Login and certificates; secrets are sealed.")
    start = models.CharField(max_length=8, choices=Start, default=Start.LATEST)
    event_type = models.CharField(
        max_length=128, null=True, help_text="Of records that are no CloudEvents; null: they are refused."
    )
    tenant_id = models.CharField(max_length=128, null=True, help_text="Whose all of its events are.")
    tenant_attribute = models.CharField(
        max_length=20, null=True, help_text="The attribute of a CloudEvent that names its tenant."
    )
    environment = models.CharField(max_length=8, choices=Environment, default=Environment.LIVE)
    enabled = models.BooleanField(default=True)
    positions = models.JSONField(default=dict, help_text="By partition, the last record that was read.")
    owner = models.CharField(
        max_length=64, default="", help_text="The worker that reads it, or was the last."
    )
    claim = models.UUIDField(null=True)
    next_at = models.DateTimeField()
    events = models.BigIntegerField(default=0, help_text="Records that became events.")
    repeats = models.BigIntegerField(default=0, help_text="Records that were events already.")
    refused = models.BigIntegerField(default=0)
    lag = models.BigIntegerField(null=True, help_text="Records that wait in the topic; null: unknown.")
    last_event_at = models.DateTimeField(null=True)
    error = models.CharField(max_length=80, default="", help_text="Why it is not read at present.")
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
    """A record of a topic that could not become an event, and why."""

    id = models.BigAutoField(primary_key=True)
    subscription = models.ForeignKey(TopicSubscription, on_delete=models.CASCADE, related_name="records")
    record_id = models.CharField(max_length=256, help_text="Its partition and offset, or its own id.")
    reason = models.CharField(max_length=200)
    body = models.BinaryField(help_text="Its beginning.")
    size = models.PositiveIntegerField(help_text="Bytes that the whole body had.")
    refused_at = models.DateTimeField()

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["subscription", "record_id"], name="webhooks_refused_once"),
        ]
        indexes = [models.Index(fields=["refused_at"], name="webhooks_refused_age")]

    def __str__(self) -> str:
        return self.record_id
