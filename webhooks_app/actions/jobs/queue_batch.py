"""Queue the events of one batch of a recovery or a bulk retry."""

from collections.abc import Sequence
from datetime import datetime

from django.db.models import F

from ...core.states import SUPERSEDED
from ...db.transactions import Tx
from ...models import Job
from ...models.delivery import BULK
from ...pipeline.delays.release import find_superseded, withdraw_superseded
from ...pipeline.deliveries import requeue
from ...pipeline.deliveries.ending import withdraw
from ...pipeline.deliveries.requeue import PendingDelivery, QueueItem


def queue_batch(tx: Tx, job: Job, endpoint_id: int, items: Sequence[QueueItem], *, now: datetime) -> int:
    """Queue the events at a locked endpoint, and return by how much the job's `done` changes.

    Events that debouncing discards are added to the job's `superseded` instead. They include those that an
    earlier batch queued, so the result can be negative.
    """
    event_ids = [item.event_id for item in items]
    superseded = find_superseded(tx, endpoint_id, event_ids, now, job_start=job.started_at)
    discarded = [item for item in items if item.event_id in superseded.event_ids]
    kept = [item for item in items if item.event_id not in superseded.event_ids]
    # A concurrent replay or job may have queued some of the deliveries that are replaced.
    replaced_ids = superseded.replaced_ids[: job.done]
    withdraw_superseded(tx, endpoint_id, discarded, now)
    withdraw(tx, replaced_ids, now, reason=SUPERSEDED)
    if count := len(discarded) + len(replaced_ids):
        Job.objects.using(tx.alias).filter(pk=job.pk).update(superseded=F("superseded") + count)
    existing = [PendingDelivery(item.delivery_id, item.lane) for item in kept if item.delivery_id is not None]
    queued = requeue.restart(tx, endpoint_id, existing, now, priority=BULK)
    queued += requeue.queue(tx, endpoint_id, kept, priority=BULK, now=now)
    return queued - len(replaced_ids)
