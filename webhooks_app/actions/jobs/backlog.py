"""Start and scan the jobs that go through one endpoint's pending deliveries, in event order.

Such a job's `last` parameter is the primary key of the last event to scan.
"""

from typing import Any

from django.db.models import Max, QuerySet

from ...core.states import FINAL_STATES, PENDING
from ...db.key_ranges import find_next_key, scan_key_ranges
from ...db.time_keys import find_key_bounds
from ...models import Delivery, Endpoint, Event, Job
from ..access.actor import Actor
from .job import ACTIVE_STATES, JobBatch, create_job


def start_backlog_job(actor: Actor, kind: Job.Kind, endpoint: Endpoint, *, action: str) -> Job:
    """Restart a locked endpoint's active job of this kind from the beginning, or create one.

    A worker that has claimed the job loses its claim. If a worker has locked the job to write a batch, the
    job is skipped. That worker is waiting for the caller's lock on the endpoint, so waiting for it would
    deadlock.
    """
    params = {"last": Event.objects.aggregate(last=Max("pk"))["last"] or 0}
    active = Job.objects.filter(
        endpoint=endpoint, kind=kind, state__in=ACTIVE_STATES, cancel_requested_at=None
    )
    if unlocked := list(active.select_for_update(skip_locked=True)):
        rows = Job.objects.filter(pk__in=[job.pk for job in unlocked])
        rows.update(params=params, cursor=0, claimed_until=None)
        return unlocked[0]
    return create_job(actor, kind, endpoint=endpoint, total=None, params=params, action=action)


def find_backlog_batch(job: Job, deliveries: QuerySet[Delivery], size: int) -> JobBatch:
    """Return the IDs of the next of these deliveries that are pending at the job's endpoint."""
    last_event_pk = int(job.params["last"])
    rows = deliveries.filter(endpoint_id=job.endpoint_id or 0).order_by("event_id")
    # Exclude the final states instead of filtering on `pending`. That filter would make the database use the
    # partial index of pending deliveries and sort all of them for every batch.
    rows = rows.exclude(state__in=sorted(str(state) for state in FINAL_STATES))

    def read(low: int, high: int, limit: int) -> list[Any]:
        part = rows.filter(event_id__gt=low, event_id__lte=high)
        return list(part.values_list("event_id", "id", named=True)[:limit])

    def find_next(after: int) -> int | None:
        if after:
            return find_next_key(Delivery.objects.all(), after, "event_id")
        pending = Delivery.objects.filter(endpoint_id=job.endpoint_id or 0, state=PENDING)
        bounds = find_key_bounds(pending, "event_id")
        return None if bounds is None else bounds.low

    found = scan_key_ranges(
        read, lambda row: row.event_id, after=job.cursor, last=last_event_pk, limit=size, find_next=find_next
    )
    return JobBatch([row.id for row in found.rows], found.cursor, found.cursor >= last_event_pk)
