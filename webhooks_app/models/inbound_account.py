"""The model that shows whether the requests to a provider's URL pass verification."""

from django.db import models


class InboundAccount(models.Model):
    """The last accepted and the last rejected request of an account in INBOUND_SECRETS.

    Each process updates each time at most once a minute.
    """

    id = models.BigAutoField(primary_key=True)
    provider = models.CharField(max_length=64)
    tenant_id = models.CharField(max_length=128, default="")
    accepted_at = models.DateTimeField(null=True)
    rejected_at = models.DateTimeField(null=True)
    rejection_reason = models.CharField(max_length=200, default="")

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["provider", "tenant_id"], name="webhooks_inbound_account")
        ]

    def __str__(self) -> str:
        return f"{self.provider}/{self.tenant_id}" if self.tenant_id else self.provider
