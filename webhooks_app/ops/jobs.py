"""State what remains of a background job and why it waits, for the pages, the API and the commands."""

from datetime import datetime, timedelta
from typing import Final

from ..actions.deliveries.cancel import select_queued
from ..actions.jobs.job import ACTIVE_STATES, CLAIM_SECONDS, UNCOUNTED
from ..core.counts import LowerBound
from ..core.erasures import describe_selection
from ..models import Delivery, Job
from .holds import HOLDS, find_holds
from .undelivered.counts import MAX_COUNTED

# No worker has started the job.
QUEUED: Final = "queued"
# A worker has stopped, or a batch has failed and will be retried.
INTERRUPTED: Final = "interrupted"
# A withdrawal or an erasure has only the requests in flight left.
IN_FLIGHT: Final = "in_flight"
WAIT_REASONS: Final = (QUEUED, INTERRUPTED, IN_FLIGHT, *(hold.name for hold in HOLDS))


def get_tenant_id(job: Job) -> str | None:
    """Return the tenant to which the job is limited, if any. Tenants do not own or see a withdrawal."""
    return job.params.get("tenant_id") if job.kind == Job.Kind.WITHDRAW else job.tenant_id


def describe_erasure(job: Job) -> str:
    """Return the scope of an erasure, and what its count has found. Return "" for another job."""
    return describe_selection(job.selection, job.tenant_id, job.environment) if job.selection else ""


def get_total(job: Job) -> int | None:
    """Return the number of items that the job selected, or a `LowerBound`. None if they were not counted."""
    if UNCOUNTED in job.params and job.state != Job.State.SUCCEEDED:
        return LowerBound(job.total) if job.total else None
    return job.total


def count_remaining(job: Job) -> int | None:
    """Return the number of items that the job has not reached, or None if it is unknown."""
    if job.state == Job.State.SUCCEEDED:
        return 0
    total = get_total(job)
    if total is None or isinstance(total, LowerBound):
        return None
    return max(0, total - job.done - job.skipped)


def find_wait_reason(job: Job, now: datetime) -> str | None:
    """Return one of WAIT_REASONS if the job waits, or else if the deliveries that it has queued wait."""
    if job.state == Job.State.QUEUED:
        return QUEUED
    if job.state == Job.State.RUNNING:
        if now - (job.progress_at or job.started_at or now) > timedelta(seconds=CLAIM_SECONDS):
            return INTERRUPTED
        if _awaits_requests(job):
            return IN_FLIGHT
    has_queued = job.done and job.kind != Job.Kind.UNSUBSCRIBE
    if job.endpoint is None or job.endpoint.deleted_at or not has_queued:
        return None
    holds = find_holds(job.endpoint, now)
    if holds and (job.state in ACTIVE_STATES or _has_pending_deliveries(job)):
        return holds[0].name
    return None


def _awaits_requests(job: Job) -> bool:
    if job.kind == Job.Kind.WITHDRAW:
        return bool(job.params.get("in_flight")) and not job.params["outboxes"]
    return job.kind == Job.Kind.ERASE and bool(job.params.get("busy")) and not count_remaining(job)


def _has_pending_deliveries(job: Job) -> bool:
    """Search a bounded part of the endpoint's queue. A job does not queue at the priority of new events."""
    pending = select_queued(job.endpoint_id or 0)
    first = pending.filter(priority__gt=Delivery.Priority.LIVE).values("pk")[:MAX_COUNTED]
    rows = Delivery.objects.filter(pk__in=first)
    if job.kind == Job.Kind.HASTEN:  # It does not restart the retry schedule.
        return rows.filter(due_at__range=(job.started_at, job.finished_at)).exists()
    return rows.filter(started_at__range=(job.started_at, job.finished_at)).exists()
