"""Erase rejected topic records (`RefusedRecord`), unless they are known to belong to another tenant."""

from django.db.models import Q, QuerySet

from ...models import Job, RefusedRecord
from .erase_progress import ErasureProgress


def erase_whole_records(alias: str, progress: ErasureProgress, limit: int) -> int:
    """Erase up to `limit` of the records that are kept whole, and return their number."""
    rows = RefusedRecord.objects.using(alias)
    whole = rows.filter(_match_erasure(progress), envelope__isnull=False).order_by("subscription", "pk")
    keys = list(whole.values_list("pk", flat=True)[:limit])
    return rows.filter(pk__in=keys).update(body=b"", envelope=None)


def erase_remaining_records(alias: str, progress: ErasureProgress) -> None:
    """Erase the few records of which only the start of the body is kept."""
    rows = RefusedRecord.objects.using(alias).filter(_match_erasure(progress))
    rows.exclude(body=b"").update(body=b"", envelope=None)


def exclude_awaiting_erasure(rows: QuerySet[RefusedRecord], tenant_id: str | None) -> QuerySet[RefusedRecord]:
    """Exclude the records that an unfinished erasure covers, because it would not cover their new events.

    `tenant_id` is that of the records' subscription.
    """
    jobs = Job.objects.using(rows.db).filter(state__in=[Job.State.QUEUED, Job.State.RUNNING])
    times = [
        progress.before
        for progress in map(ErasureProgress.from_job, jobs.filter(kind=Job.Kind.ERASE))
        if tenant_id is None or progress.criteria.get("tenant_id") in (None, tenant_id)
    ]
    return rows.filter(refused_at__gt=max(times)) if times else rows


def _match_erasure(progress: ErasureProgress) -> Q:
    condition = Q(refused_at__lte=progress.before)
    if tenant_id := progress.criteria.get("tenant_id"):
        condition &= Q(subscription__tenant_id=tenant_id) | Q(subscription__tenant_id=None)
    return condition
