"""The external IDs that protect customers' IAM roles."""

from django.db import models


class AwsExternalId(models.Model):
    """The random value that identifies a tenant, a partner or the platform in AWS AssumeRole requests.

    Customers copy the value into the trust policies of their IAM roles, so it never changes and is never
    pruned.
    """

    # The SHA-256 digest of the owner's scope and ID. The row is kept after a tenant is removed, so it must
    # not contain the tenant's ID.
    owner_digest = models.CharField(primary_key=True, max_length=64)
    value = models.CharField(max_length=36)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return self.value
