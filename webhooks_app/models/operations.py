"""Models for background jobs, named locks, token buckets and alerts."""

from django.db import models

from ..core.json import stored_json
from .endpoint import Endpoint
from .tolerant_json import TolerantJsonModel


class Job(TolerantJsonModel):
    """A background job that can resume after a crash. `cursor` is the last primary key that it processed."""

    normalizers = {"params": stored_json.read_object}

    class Kind(models.TextChoices):
        RECOVER = "recover"
        BULK_RETRY = "bulk_retry"
        ERASE = "erase"
        # A "retry now" job. It makes an endpoint's scheduled retries due immediately, such as after a URL
        # change.
        HASTEN = "hasten"
        BROADCAST = "broadcast"
        WITHDRAW = "withdraw"
        RECOVER_ALL = "recover_all"
        BACKFILL = "backfill"
        UNSUBSCRIBE = "unsubscribe"

    class State(models.TextChoices):
        QUEUED = "queued"
        RUNNING = "running"
        SUCCEEDED = "succeeded"
        FAILED = "failed"
        CANCELLED = "cancelled"

    id = models.BigAutoField(primary_key=True)
    public_id = models.CharField(max_length=30, unique=True, editable=False)
    kind = models.CharField(max_length=16, choices=Kind)
    state = models.CharField(max_length=16, choices=State, default=State.QUEUED)
    endpoint = models.ForeignKey(
        Endpoint, null=True, on_delete=models.SET_NULL, db_constraint=False, related_name="jobs"
    )
    tenant_id = models.CharField(max_length=128, null=True)
    partner_id = models.CharField(max_length=128, null=True)
    environment = models.CharField(max_length=8, null=True)
    params = models.JSONField(default=dict)
    # An erasure's `core.erasures.Selection`. Unlike the parameters, it names no person, and so is kept.
    selection = models.JSONField(null=True)
    # The end of a broadcast's envelope, with its data, or the keys of a backfill's next rows. It is removed
    # when the job can no longer run.
    payload = models.BinaryField(null=True)
    actor_kind = models.CharField(max_length=32)
    actor_id = models.CharField(max_length=150)
    request_id = models.CharField(max_length=64, default="")
    total = models.PositiveIntegerField(
        null=True, help_text="The number of rows, counted when the job was created."
    )
    done = models.PositiveIntegerField(default=0)
    skipped = models.PositiveIntegerField(default=0)
    # How many of the skipped rows debouncing discarded.
    superseded = models.IntegerField(default=0, db_default=0)
    # How many of the skipped rows of a backfill could not be serialized.
    failed = models.IntegerField(default=0, db_default=0)
    cursor = models.BigIntegerField(default=0)
    error = models.CharField(max_length=200, default="")
    claimed_until = models.DateTimeField(null=True, help_text="When the current worker's claim expires.")
    cancel_requested_at = models.DateTimeField(null=True)
    created_at = models.DateTimeField()
    started_at = models.DateTimeField(null=True)
    progress_at = models.DateTimeField(null=True, help_text="When a batch was last completed.")
    finished_at = models.DateTimeField(null=True)

    class Meta:
        indexes = [
            models.Index(
                fields=["id"], name="webhooks_job_open", condition=models.Q(state__in=["queued", "running"])
            ),
            models.Index(fields=["tenant_id", "id"], name="webhooks_job_by_tenant"),
            models.Index(fields=["partner_id", "id"], name="webhooks_job_by_partner"),
        ]

    def __str__(self) -> str:
        return f"{self.public_id} ({self.kind})"


class PipelineLock(models.Model):
    """A named row that workers lock to coordinate their work. Some rows also store a checkpoint in `value`.

    Unlike PostgreSQL's session-level advisory locks, row locks work behind transaction poolers.
    """

    name = models.CharField(primary_key=True, max_length=80)
    # The meaning depends on `name`, and is described where each row is used. For example, the periodic sweep
    # stores the Unix time of its last run, and pruning stores the delivery ID at which to resume. Two rows
    # hold a secret that must not change. See `db.sequence_key`.
    value = models.BigIntegerField(default=0)

    def __str__(self) -> str:
        return self.name


class DeferredPoll(models.Model):
    """A note that an endpoint got deliveries while another transaction had locked its state row.

    The note is written together with the deliveries, which are due at `due_at`. When the lock is released, a
    worker copies that time to the state row and deletes the note.
    """

    id = models.BigAutoField(primary_key=True)
    endpoint_id = models.BigIntegerField()
    due_at = models.DateTimeField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"deferred poll of endpoint {self.endpoint_id}"


class ListenerCall(models.Model):
    """A call of an `on_event` listener that has not finished.

    Fan-out writes the row together with the event's deliveries. A worker deletes it after the call.
    """

    id = models.BigAutoField(primary_key=True)
    # The listener's dotted path. See `pipeline.reporting.listeners`.
    listener = models.TextField()
    # The event's public ID.
    event_id = models.CharField(max_length=64)
    endpoint_count = models.IntegerField()
    created_at = models.DateTimeField()
    attempts = models.SmallIntegerField(default=0, db_default=0)
    # When the claim of the worker that makes the call expires.
    claimed_until = models.DateTimeField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(fields=["event_id"], name="webhooks_call_by_event"),
            models.Index(fields=["listener", "id"], name="webhooks_call_by_listener"),
        ]

    def __str__(self) -> str:
        return f"call of {self.listener} for {self.event_id}"


class RateBucket(models.Model):
    """A token bucket that held `tokens` at `updated_at` and has been refilling since.

    The prefix of `key` identifies what it limits:

    - `tenant:`, `partner:` and `host:`: the deliveries to a tenant, a partner or a host.
    - `unproven:`: deliveries to endpoints that have never succeeded.
    - `waiting:`: the seconds that API requests spend on slow operations.
    - `storage:`: the bytes written for a tenant or partner.

    Two kinds of rows are markers instead of buckets. `export:` marks a running export, and `warned:` marks a
    quota warning that has been logged.
    """

    key = models.CharField(primary_key=True, max_length=300)
    tokens = models.FloatField()
    updated_at = models.DateTimeField()

    def __str__(self) -> str:
        return self.key


class Alert(models.Model):
    """An alert to operators about failing endpoints, failed deliveries or an internal problem.

    There is one row for each combination of alert channel, endpoint owner and cause. The row is deleted when
    there is nothing left to report.
    """

    id = models.BigAutoField(primary_key=True)
    # The alert channel: `mail` or `chat`.
    place = models.CharField(max_length=8)
    tenant_id = models.CharField(max_length=128, null=True)
    partner_id = models.CharField(max_length=128, null=True)
    # The key by which problems are grouped. It is a result of `core.monitoring.alerts.get_failure_kind()`, or
    # a string that starts with `check_` for an internal problem.
    cause = models.CharField(max_length=80)
    # When the failures started.
    since = models.DateTimeField()
    # When the problem was last seen. It is null if the alert is only about deliveries that have already
    # failed.
    failing_at = models.DateTimeField(
        null=True, help_text="When a failure was last seen. Null if the alert is only about lost events."
    )
    # The number of failed deliveries that have not been reported yet. Their events are still stored.
    lost = models.PositiveIntegerField(default=0, help_text="Permanently failed events not yet reported.")
    # When the alert was last sent.
    told_at = models.DateTimeField(null=True)
    claimed_until = models.DateTimeField(null=True, help_text="When the sending worker's claim expires.")

    def __str__(self) -> str:
        return f"{self.cause} ({self.place})"
