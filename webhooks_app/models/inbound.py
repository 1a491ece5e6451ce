"""Events that providers such as Stripe have sent to us (`webhooks_app.inbound`)."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now


class InboundEvent(models.Model):
    """One verified event of a provider, and how far its handlers are.

    It is written before the provider gets its answer. While a worker has claimed it, `next_at` is when that
    claim lapses.
    """

    class State(models.TextChoices):
        PENDING = "pending"
        PROCESSED = "processed"
        IGNORED = "ignored"
        FAILED = "failed"

    id = models.BigAutoField(primary_key=True)
    provider = models.CharField(max_length=64, help_text="As in the URL.")
    # Never null: to a unique constraint no null is like another.
    tenant_id = models.CharField(max_length=128, default="")
    event_id = models.CharField(max_length=256, help_text="The provider's, or else a digest of the body.")
    # Distinguishes events to which the provider gives the same ID. Null where the ID is sufficient.
    fingerprint = models.CharField(max_length=32, null=True)
    type = models.CharField(max_length=128)
    body = models.BinaryField(null=True, help_text="As it came; null once it is erased.")
    headers = models.JSONField(default=dict)
    state = models.CharField(max_length=16, choices=State, default=State.PENDING)
    attempts = models.PositiveIntegerField(default=0)
    repeats = models.PositiveIntegerField(default=0, help_text="How often it came again.")
    next_at = models.DateTimeField(null=True, db_default=Now())
    claim = models.UUIDField(null=True)
    error = models.CharField(max_length=200, default="")
    received_at = models.DateTimeField(db_default=Now())
    finished_at = models.DateTimeField(null=True)

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["event_id", "provider", "tenant_id"], name="webhooks_inbound_once"
            ),
        ]
        indexes = [
            models.Index(fields=["next_at"], name="webhooks_inbound_due", condition=Q(state="pending")),
            models.Index(fields=["received_at"], name="webhooks_inbound_age"),
            # For the erasure of a tenant's data; hosts without tenants pay nothing for it.
            models.Index(
                fields=["tenant_id", "id"], name="webhooks_inbound_tenant", condition=~Q(tenant_id="")
            ),
        ]

    def __str__(self) -> str:
        return f"{self.provider} {self.event_id}"
