"""The record of which emails an endpoint's owner has received."""

from django.db import models

from .endpoint import Endpoint


class Incident(models.Model):
    """An ongoing failure of an endpoint. The row is deleted when the owner is notified of the recovery."""

    # There is no constraint, so that processes of earlier versions can still prune endpoints.
    endpoint = models.OneToOneField(
        Endpoint, primary_key=True, on_delete=models.CASCADE, db_constraint=False, related_name="incident"
    )
    started_at = models.DateTimeField()
    failure = models.JSONField(null=True, help_text="The failed attempt that the latest email described.")
    notified_stage = models.CharField(max_length=16, default="")
    notified_at = models.DateTimeField(null=True)
    claimed_until = models.DateTimeField(null=True, help_text="When the sending worker's claim expires.")

    def __str__(self) -> str:
        return f"incident of endpoint {self.endpoint_id}"
