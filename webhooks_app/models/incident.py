"""The record of which emails an endpoint's owner has received, and the emails that await a retry."""

from django.db import models

from .endpoint import Endpoint


class Incident(models.Model):
    """An ongoing failure of an endpoint. After the recovery, the row stays a while for its `emailed_at`."""

    # The database has no constraint for this key, so only Django's deletion removes an endpoint's row.
    endpoint = models.OneToOneField(
        Endpoint, primary_key=True, on_delete=models.CASCADE, db_constraint=False, related_name="incident"
    )
    started_at = models.DateTimeField()
    failure = models.JSONField(null=True, help_text="The failed attempt that the latest email described.")
    # The `core.monitoring.incidents.Stage` that was last reported. It is empty if there is none, or if the
    # incident has ended.
    notified_stage = models.CharField(max_length=16, default="")
    # This is also null if the endpoint has since been idle after a passing test, so the stages start again.
    notified_at = models.DateTimeField(null=True)
    # When the latest email was sent, which counted the events that were missed until then.
    emailed_at = models.DateTimeField(null=True)
    # The stage whose email could not be sent, and the time of the first failure to send it.
    unsent_stage = models.CharField(max_length=16, null=True)
    unsent_since = models.DateTimeField(null=True)
    claimed_until = models.DateTimeField(null=True, help_text="When the sending worker's claim expires.")

    def __str__(self) -> str:
        return f"incident of endpoint {self.endpoint_id}"


class DeferredEmail(models.Model):
    """An email that the mail server accepted for some recipients, and rejected temporarily for these."""

    id = models.BigAutoField(primary_key=True)
    # The endpoint whose owner is emailed, or None for an alert to the operators.
    endpoint_id = models.BigIntegerField(null=True)
    # The words that name the recipients in the log.
    audience = models.CharField(max_length=100)
    recipients = models.JSONField()
    # The other arguments of `EmailMultiAlternatives`.
    content = models.JSONField()
    created_at = models.DateTimeField()
    due_at = models.DateTimeField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"email to {self.audience}"
