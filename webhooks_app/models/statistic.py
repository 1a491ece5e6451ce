"""Counters that are updated as attempts are recorded, so that reports do not have to scan the attempts."""

from functools import reduce
from operator import add

from django.db import models
from django.db.models import Case, F, Sum, When


class _AttemptManager(models.Manager["Statistic"]):
    def get_queryset(self) -> models.QuerySet[Statistic]:
        return super().get_queryset().exclude(endpoint_id__lt=0)


class _LatencyManager(models.Manager["Statistic"]):
    def get_queryset(self) -> models.QuerySet[Statistic]:
        return super().get_queryset().filter(endpoint_id__lt=0)


class Statistic(models.Model):
    """The number of attempts with one outcome, per endpoint and minute. Older minutes are merged into hours.

    The table holds three kinds of rows, which `endpoint_id` distinguishes:

    - A positive value: the attempts of that endpoint.
    - `ALL_ENDPOINTS` (0): a summary of all endpoints for a completed minute. Summaries omit event types and
      errors.
    - A negative value: delivery latencies that have not been added to `Total` yet.

    Latency rows share this table so that one statement can write both attempts and latencies. Only the
    `latencies` manager returns them. In a latency row, `event_type` is `<result of the first attempt>:<event
    class>`, `latency` is an index into `LATENCY_BOUNDS`, and `count` is 0.
    """

    # The `endpoint_id` of the rows that summarize all endpoints.
    ALL_ENDPOINTS = 0
    # The `latency` of rows for deliveries that finished without a request. Their `count` is 0.
    NO_REQUEST = -1
    # The columns that count the deliveries that finished without success. Each is named after a final state.
    STATE_COLUMNS = (
        "failed_permanent",
        "exhausted",
        "expired",
        "window_exceeded",
        "dead_lettered",
        "cancelled",
    )

    class Outcome(models.TextChoices):
        DELIVERED = "delivered"
        RETRIED = "retried"
        FAILED = "failed"

    pk = models.CompositePrimaryKey(
        "endpoint_id", "at", "event_type", "outcome", "error", "http_status", "latency"
    )
    endpoint_id = models.BigIntegerField()
    at = models.DateTimeField(help_text="The beginning of the minute or hour.")
    event_type = models.CharField(max_length=128)
    outcome = models.CharField(max_length=9, choices=Outcome)
    error = models.CharField(max_length=32, help_text="The error code. Empty for a success.")
    http_status = models.PositiveSmallIntegerField(help_text="0 if there was no response.")
    latency = models.SmallIntegerField(help_text="The latency bucket (see `core.histogram`).")
    count = models.BigIntegerField()
    failed_permanent = models.BigIntegerField(db_default=0)
    exhausted = models.BigIntegerField(db_default=0)
    expired = models.BigIntegerField(db_default=0)
    window_exceeded = models.BigIntegerField(db_default=0)
    dead_lettered = models.BigIntegerField(db_default=0)
    cancelled = models.BigIntegerField(db_default=0)
    # The total duration of the attempts. It is 0 in summaries, and where it was not recorded.
    duration_sum_ms = models.BigIntegerField(db_default=0)
    # Set only in latency rows: the number of deliveries, and the sum of their latencies.
    latency_count = models.BigIntegerField(null=True)
    latency_sum_ms = models.BigIntegerField(null=True)

    objects = _AttemptManager()
    latencies = _LatencyManager()

    class Meta:
        indexes = [
            models.Index(fields=["at"], name="webhooks_statistic_at"),
            models.Index(
                fields=["at"], name="webhooks_statistic_failed", condition=models.Q(outcome="failed")
            ),
        ]

    def __str__(self) -> str:
        return f"{self.count} {self.outcome} at endpoint {self.endpoint_id}, {self.at}"


def statistic_sums() -> dict[str, Sum]:
    """Return the aggregates for a group of Statistic rows.

    - `total_attempts` counts requests.
    - `total` counts requests and the deliveries that failed without a request. It omits canceled deliveries.
    - `total_<state>` counts the deliveries that finished in that state.
    """
    failures = reduce(add, (F(state) for state in Statistic.STATE_COLUMNS if state != "cancelled"))
    return {
        "total_attempts": Sum("count"),
        "total": Sum(
            Case(
                When(latency=Statistic.NO_REQUEST, then=failures),
                default=F("count"),
                output_field=models.BigIntegerField(),
            )
        ),
        **{f"total_{state}": Sum(state) for state in Statistic.STATE_COLUMNS},
    }


class Total(models.Model):
    """An all-time counter that does not decrease when old rows are pruned.

    The `pipeline.statistics.totals` module updates the counters, and records the time up to which they are
    complete.
    """

    pk = models.CompositePrimaryKey("name", "label")
    name = models.CharField(max_length=16)
    label = models.CharField(max_length=32)
    count = models.BigIntegerField()

    def __str__(self) -> str:
        return f"{self.name} {self.label}: {self.count}"
