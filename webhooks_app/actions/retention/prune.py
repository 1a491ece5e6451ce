"""Delete data that is past its retention period, in short transactions that do not block deliveries.

The cutoff is the time before which data is past its retention period. These rules apply:

- A delivery and its attempts are deleted when the delivery's `finished_at` is before the cutoff.
- The attempts of test events are deleted by `created_at`, and events are deleted by `occurred_at`.
- An outbox entry that has not been fanned out is kept, unless it is quarantined because its fan-out failed.
- An event with pending deliveries is kept, so pruning first expires the deliveries that are too old.
- An event's row stays, without its payload, until its last delivery is deleted.
- A deleted endpoint's row stays until no delivery or attempt refers to it.

Pruning also removes expired idempotency keys and signing secrets, old jobs, full token buckets and old audit
entries.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Model, QuerySet

from ... import conf
from ...db import transactions
from ...models import (
    ApiKey,
    AuditEntry,
    EndpointSecret,
    Evidence,
    IdempotencyRecord,
    InboundEvent,
    Job,
    OutboxEntry,
    RateBucket,
    Receipt,
    ReceivedEvent,
    RefusedRecord,
)
from ...models.access import HEALTH_ENTRIES
from ...pipeline.quotas import PREFIX
from ...tenancy import load_retention
from ..access import audit
from ..access.actor import operator
from .prune_rows import (
    PruneRun,
    expire_held_deliveries,
    finish_orphaned_deliveries,
    prune_deliveries,
    prune_endpoints,
    prune_events,
    prune_test_attempts,
)
from .statistics import add_to_totals, merge_minutes, prune_statistics


def prune_idempotency(run: PruneRun) -> None:
    """Delete expired idempotency keys, oldest first."""
    expired = IdempotencyRecord.objects.using(run.alias).filter(expires_at__lte=run.now)
    _delete_in_batches(run, "idempotency", expired, order_by="expires_at")


def prune_quarantined(run: PruneRun) -> None:
    """Delete quarantined outbox entries that are past their retention period and can no longer be sent."""
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        entries, after_pk = OutboxEntry.objects.using(outbox_alias), 0
        quarantined = entries.filter(set_aside_at__isnull=False).order_by("pk")
        while run.should_continue():
            rows = list(
                quarantined.filter(pk__gt=after_pk).values_list("pk", "tenant_id", "occurred_at")[: run.batch]
            )
            old_pks = [pk for pk, tenant_id, occurred_at in rows if occurred_at <= run.cutoff(tenant_id)]
            run.counts["outbox"] += quarantined.filter(pk__in=old_pks).delete()[0]
            if len(rows) < run.batch:
                break
            after_pk, _, _ = rows[-1]


# A token bucket (`RateBucket`) that is unused for this long has refilled. Its row can be deleted, because a
# missing row counts as a full bucket.
MAX_IDLE_TIME = timedelta(days=1)


def prune_jobs(run: PruneRun) -> None:
    """Delete jobs that finished before the retention cutoff."""
    rows = Job.objects.using(run.alias).filter(finished_at__lte=run.cutoff(None))
    _delete_in_batches(run, "jobs", rows)


def prune_secrets(run: PruneRun) -> None:
    """Delete signing secrets that have expired after a rotation."""
    _delete_in_batches(
        run, "secrets", EndpointSecret.objects.using(run.alias).filter(expires_at__lte=run.now)
    )


def prune_evidence(run: PruneRun) -> None:
    """Delete evidence that is older than AUDIT_DAYS."""
    days = conf.current().AUDIT_DAYS
    if days is not None:
        rows = Evidence.objects.using(run.alias).filter(created_at__lte=run.now - timedelta(days=days))
        _delete_in_batches(run, "evidence", rows, order_by="created_at")


def prune_receipts(run: PruneRun) -> None:
    """Delete old receipts that were never matched to a successful attempt."""
    rows = Receipt.objects.using(run.alias).filter(received_at__lte=run.cutoff(None))
    _delete_in_batches(run, "receipts", rows, order_by="received_at")


def prune_links(run: PruneRun) -> None:
    """Delete portal links that expired at least a day ago. API keys are kept."""
    rows = ApiKey.objects.using(run.alias).filter(public_id__startswith="ptl_")
    _delete_in_batches(run, "portal_links", rows.filter(expires_at__lte=run.now - MAX_IDLE_TIME))


# Keep deduplication records for longer than any built-in retry schedule lasts.
MIN_DEDUPLICATION_PERIOD = timedelta(days=8)


def prune_received(run: PruneRun) -> None:
    """Delete the deduplication records of incoming webhooks once no more retries are expected."""
    rows = ReceivedEvent.objects.using(run.alias)
    _delete_in_batches(
        run,
        "received",
        rows.filter(received_at__lte=min(run.cutoff(None), run.now - MIN_DEDUPLICATION_PERIOD)),
        order_by="received_at",
    )


def prune_inbound(run: PruneRun) -> None:
    """Delete inbound events that are not pending, once the provider is no longer expected to retry them."""
    rows = InboundEvent.objects.using(run.alias).exclude(state=InboundEvent.State.PENDING)
    old = rows.filter(received_at__lte=min(run.cutoff(None), run.now - MIN_DEDUPLICATION_PERIOD))
    _delete_in_batches(run, "inbound", old, order_by="received_at")


def prune_rejected_records(run: PruneRun) -> None:
    """Delete the topic records that topic subscriptions rejected before the retention cutoff."""
    rows = RefusedRecord.objects.using(run.alias).filter(refused_at__lte=run.cutoff(None))
    _delete_in_batches(run, "refused_records", rows, order_by="refused_at")


def prune_buckets(run: PruneRun) -> None:
    """Delete token buckets that have not been used for a day.

    Storage quota buckets are kept for the retention period, because they take that long to refill.
    """
    rows = RateBucket.objects.using(run.alias).filter(updated_at__lte=run.now - MAX_IDLE_TIME)
    _delete_in_batches(run, "buckets", rows.exclude(key__startswith=PREFIX, updated_at__gt=run.cutoff(None)))


def prune_audit(run: PruneRun) -> None:
    """Delete old audit entries. If AUDIT_DAYS is not set, all entries are kept.

    Entries are deleted after AUDIT_DAYS. The entries that the app itself writes about endpoint health are
    already deleted after RETENTION_DAYS.
    """
    days = conf.current().AUDIT_DAYS
    if days is None:
        return
    entries = AuditEntry.objects.using(run.alias)
    _delete_in_batches(
        run, "audit", entries.filter(HEALTH_ENTRIES, created_at__lte=run.cutoff(None)), order_by="created_at"
    )
    # Primary key order is oldest first, so the scan stops soon after the last expired entry.
    while run.should_continue():
        oldest = entries.order_by("pk").values_list("pk", "created_at")[: run.batch]
        old_pks = [pk for pk, created_at in oldest if created_at <= run.now - timedelta(days=days)]
        run.counts["audit"] += entries.filter(pk__in=old_pks).delete()[0]
        if len(old_pks) < run.batch:
            return


def _delete_in_batches(
    run: PruneRun, counter_name: str, rows: QuerySet[Model], *, order_by: str = "pk"
) -> None:
    while run.should_continue():
        with transaction.atomic(using=run.alias):
            chunk = rows.select_for_update(skip_locked=True).order_by(order_by)
            keys = list(chunk.values_list("pk", flat=True)[: run.batch])
            run.counts[counter_name] += rows.filter(pk__in=keys).delete()[0]
        if len(keys) < run.batch:
            return


def prune_counted_rows(run: PruneRun) -> None:
    """Update the running totals, then prune and merge the audit entries and statistics that they count.

    These tasks share one deadline. If updating the totals uses up the time, the later tasks do nothing, so no
    row is merged or deleted before it has been counted.
    """
    for work in (add_to_totals, prune_audit, prune_statistics, merge_minutes):
        work(run)


@dataclass(frozen=True, slots=True)
class PruneResult:
    """The number of deleted rows of each kind. `finished` is false if the run reached its time limit."""

    events: int = 0
    deliveries: int = 0
    attempts: int = 0
    outbox: int = 0
    endpoints: int = 0
    idempotency: int = 0
    jobs: int = 0
    secrets: int = 0
    received: int = 0
    inbound: int = 0
    refused_records: int = 0
    receipts: int = 0
    portal_links: int = 0
    evidence: int = 0
    buckets: int = 0
    audit: int = 0
    statistics: int = 0
    finished: bool = True


_STEPS: tuple[Callable[[PruneRun], None], ...] = (
    finish_orphaned_deliveries,
    expire_held_deliveries,
    prune_deliveries,
    prune_test_attempts,
    prune_events,
    prune_endpoints,
    prune_quarantined,
    prune_idempotency,
    prune_jobs,
    prune_secrets,
    prune_received,
    prune_inbound,
    prune_rejected_records,
    prune_receipts,
    prune_links,
    prune_evidence,
    prune_buckets,
    prune_counted_rows,
)


def prune(
    *,
    now: datetime | None = None,
    batch: int = 1000,
    max_seconds: float | None = None,
    on_progress: Callable[[Mapping[str, int]], None] | None = None,
) -> PruneResult:
    """Delete data older than RETENTION_DAYS or the tenant's own retention period.

    It is safe to interrupt this function, run it again or run it concurrently.

    Args:
        now: The time from which cutoffs are calculated. Defaults to the database time.
        batch: The number of rows per transaction.
        max_seconds: Stop after the batch that exceeds this time. None runs to completion.
        on_progress: A progress callback that receives the counts between batches.
    """
    alias = conf.current().DATABASE
    run = PruneRun(
        alias,
        now or transactions.db_now(alias),
        batch,
        load_retention(alias, keep_on_error=True),
        _compute_deadline(max_seconds),
        on_progress,
    )
    for step in _STEPS:
        run.begin_step()
        step(run)
    if run.counts.total():
        audit.record(operator("system", "prune"), "retention.pruned", details=dict(run.counts))
    return PruneResult(**run.counts, finished=not run.timed_out)


def _compute_deadline(max_seconds: float | None) -> float | None:
    return None if max_seconds is None else time.monotonic() + max_seconds
