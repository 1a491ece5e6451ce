"""Prune: delete what is past its retention, in short transactions that the path does not wait for.

Deliveries go with their attempts when their end is old enough, test attempts by their age, events with
their bodies by `occurred_at`, deleted endpoints once nothing is left of them. Never touched: outbox entries
that are not dispatched yet, and events with open deliveries; prune ends the ones that are too old first.
An event's index row, which holds no payload, stays until the last delivery that points to it is gone.
Expired idempotency keys and signing secrets, jobs that ended long ago and full rate buckets go too, and what
the sender noted of webhooks' health in the audit.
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
from ...models.access import PASSING
from ...pipeline.quotas import PREFIX
from ...tenancy import retention
from ..access import audit
from ..access.actor import operator
from .prune_rows import (
    Sweep,
    end_held,
    end_orphans,
    prune_deliveries,
    prune_endpoints,
    prune_events,
    prune_tests,
)
from .statistics import add_to_totals, merge_minutes, prune_statistics


def prune_idempotency(sweep: Sweep) -> None:
    """Delete expired keys, oldest first."""
    expired = IdempotencyRecord.objects.using(sweep.alias).filter(expires_at__lte=sweep.now)
    _delete(sweep, "idempotency", expired, by="expires_at")


def prune_set_aside(sweep: Sweep) -> None:
    """Delete outbox entries that were set aside and are past their retention; nothing of them can be sent."""
    for outbox_alias in conf.current().OUTBOX_DATABASES:
        entries, after = OutboxEntry.objects.using(outbox_alias), 0
        aside = entries.filter(set_aside_at__isnull=False).order_by("pk")
        while sweep.goes_on():
            rows = list(
                aside.filter(pk__gt=after).values_list("pk", "tenant_id", "occurred_at")[: sweep.batch]
            )
            old = [pk for pk, tenant_id, occurred_at in rows if occurred_at <= sweep.cutoff(tenant_id)]
            sweep.counts["outbox"] += aside.filter(pk__in=old).delete()[0]
            if len(rows) < sweep.batch:
                break
            after = rows[-1][0]


# A bucket that was left alone for so long is full, and a full one need not be kept.
IDLE = timedelta(days=1)


def prune_jobs(sweep: Sweep) -> None:
    """Delete jobs that ended before the retention."""
    rows = Job.objects.using(sweep.alias).filter(finished_at__lte=sweep.cutoff(None))
    _delete(sweep, "jobs", rows)


def prune_secrets(sweep: Sweep) -> None:
    """Delete signing secrets whose overlap has ended."""
    _delete(sweep, "secrets", EndpointSecret.objects.using(sweep.alias).filter(expires_at__lte=sweep.now))


def prune_evidence(sweep: Sweep) -> None:
    """Delete the chains of evidence after AUDIT_DAYS."""
    days = conf.current().AUDIT_DAYS
    if days is not None:
        rows = Evidence.objects.using(sweep.alias).filter(created_at__lte=sweep.now - timedelta(days=days))
        _delete(sweep, "evidence", rows, by="created_at")


def prune_receipts(sweep: Sweep) -> None:
    """Delete receipts of deliveries that ended without them."""
    rows = Receipt.objects.using(sweep.alias).filter(received_at__lte=sweep.cutoff(None))
    _delete(sweep, "receipts", rows, by="received_at")


def prune_links(sweep: Sweep) -> None:
    """Delete links to the portal that ended a day ago; API keys stay."""
    rows = ApiKey.objects.using(sweep.alias).filter(public_id__startswith="ptl_")
    _delete(sweep, "portal_links", rows.filter(expires_at__lte=sweep.now - IDLE))


# Longer than any policy tries.
REMEMBERED = timedelta(days=8)


def prune_received(sweep: Sweep) -> None:
    """Delete what was remembered of events of other senders, who may replay them within a retention."""
    rows = ReceivedEvent.objects.using(sweep.alias)
    _delete(
        sweep,
        "received",
        rows.filter(received_at__lte=min(sweep.cutoff(None), sweep.now - REMEMBERED)),
        by="received_at",
    )


def prune_inbound(sweep: Sweep) -> None:
    """Delete what providers have sent, but for what is still to be processed; they may repeat it for days."""
    rows = InboundEvent.objects.using(sweep.alias).exclude(state=InboundEvent.State.PENDING)
    old = rows.filter(received_at__lte=min(sweep.cutoff(None), sweep.now - REMEMBERED))
    _delete(sweep, "inbound", old, by="received_at")


def prune_refused(sweep: Sweep) -> None:
    """Delete records of topics that were refused before the retention."""
    rows = RefusedRecord.objects.using(sweep.alias).filter(refused_at__lte=sweep.cutoff(None))
    _delete(sweep, "refused_records", rows, by="refused_at")


def prune_buckets(sweep: Sweep) -> None:
    """Delete the buckets that nobody has taken from for a day; a storage quota's fills over a retention."""
    rows = RateBucket.objects.using(sweep.alias).filter(updated_at__lte=sweep.now - IDLE)
    _delete(sweep, "buckets", rows.exclude(key__startswith=PREFIX, updated_at__gt=sweep.cutoff(None)))


def prune_audit(sweep: Sweep) -> None:
    """Delete audit entries if AUDIT_DAYS is set. Automatic health entries expire after RETENTION_DAYS."""
    days = conf.current().AUDIT_DAYS
    if days is None:
        return
    entries = AuditEntry.objects.using(sweep.alias)
    _delete(sweep, "audit", entries.filter(PASSING, created_at__lte=sweep.cutoff(None)), by="created_at")
    # The oldest come first, so no more of them are looked at than are deleted.
    while sweep.goes_on():
        oldest = entries.order_by("pk").values_list("pk", "created_at")[: sweep.batch]
        old = [pk for pk, at in oldest if at <= sweep.now - timedelta(days=days)]
        sweep.counts["audit"] += entries.filter(pk__in=old).delete()[0]
        if len(old) < sweep.batch:
            return


def _delete(sweep: Sweep, name: str, rows: QuerySet[Model], *, by: str = "pk") -> None:
    while sweep.goes_on():
        with transaction.atomic(using=sweep.alias):
            chunk = rows.select_for_update(skip_locked=True).order_by(by)
            keys = list(chunk.values_list("pk", flat=True)[: sweep.batch])
            sweep.counts[name] += rows.filter(pk__in=keys).delete()[0]
        if len(keys) < sweep.batch:
            return


def prune_counted(sweep: Sweep) -> None:
    """Do this in order and in one step's time: what is not added up yet is neither merged nor deleted."""
    for work in (add_to_totals, prune_audit, prune_statistics, merge_minutes):
        work(sweep)


@dataclass(frozen=True, slots=True)
class Pruned:
    """How many rows were deleted; `finished` is False when the time was over before the work."""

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


_STEPS: tuple[Callable[[Sweep], None], ...] = (
    end_orphans,
    end_held,
    prune_deliveries,
    prune_tests,
    prune_events,
    prune_endpoints,
    prune_set_aside,
    prune_idempotency,
    prune_jobs,
    prune_secrets,
    prune_received,
    prune_inbound,
    prune_refused,
    prune_receipts,
    prune_links,
    prune_evidence,
    prune_buckets,
    prune_counted,
)


def prune(
    *,
    now: datetime | None = None,
    batch: int = 1000,
    max_seconds: float | None = None,
    tell: Callable[[Mapping[str, int]], None] | None = None,
) -> Pruned:
    """Delete what is past RETENTION_DAYS, or its tenant's own retention.

    May be stopped at any time and run again; two at once do no harm.

    Args:
        now: the moment to judge by; default: the database's time.
        batch: rows of one transaction.
        max_seconds: stop after the batch that passes it; None = run until done.
        tell: called between batches with the counts so far.
    """
    alias = conf.current().DATABASE
    sweep = Sweep(
        alias,
        now or transactions.db_now(alias),
        batch,
        retention(alias, keep_on_error=True),
        _deadline(max_seconds),
        tell,
    )
    for step in _STEPS:
        sweep.begin_step()
        step(sweep)
    if sweep.counts.total():
        audit.record(operator("system", "prune"), "retention.pruned", details=dict(sweep.counts))
    return Pruned(**sweep.counts, finished=not sweep.cut_short)


def _deadline(max_seconds: float | None) -> float | None:
    return None if max_seconds is None else time.monotonic() + max_seconds
