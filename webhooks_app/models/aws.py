"""The external IDs that protect customers' IAM roles."""

from django.db import models


class AwsExternalId(models.Model):
    """The random value that identifies one endpoint owner in AWS AssumeRole requests.

    Customers copy the value into their trust policies, so it never changes and is never pruned.
    """

    # The SHA-256 digest of the owner's scope and ID, which lets the row outlive a tenant without naming it.
    owner_digest = models.CharField(primary_key=True, max_length=64)
    value = models.CharField(max_length=36)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.value
