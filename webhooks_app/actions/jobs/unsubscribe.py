"""Cancel the backlog that a narrowed subscription excludes, using a background job if it is large.

Workers send no excluded delivery, even if the job never reaches it. See `pipeline.deliveries.unsubscribed`.
"""

from datetime import datetime
from typing import NamedTuple

from ...db import transactions
from ...db.transactions import Tx, open_cursor
from ...models import Attempt, Delivery, Endpoint, EndpointState, Job
from ...pipeline.deliveries.unsubscribed import cancel_unsubscribed, find_unsubscribed
from ..access.actor import Actor
from ..deliveries.cancel import select_pending
from ..endpoints.change import NO_FAILURES, change_state, start_generation
from .backlog import find_backlog_batch, start_backlog_job
from .job import BATCH_SIZE, BatchResult, JobBatch
from .queue_batch import lock_orderings


class Cancellation(NamedTuple):
    """The number of deliveries that were canceled, and the public ID of a job that cancels the others."""

    cancelled_deliveries: int = 0
    cancellation_job_id: str | None = None


def apply_narrowing(actor: Actor, endpoint: Endpoint, state: EndpointState) -> Cancellation:
    """Cancel the excluded deliveries of a locked endpoint whose narrower subscription has been saved."""
    now = transactions.db_now()
    change_state(state, {"narrowed_at": now})
    pending_ids = list(select_pending(endpoint.pk).values_list("pk", flat=True)[: BATCH_SIZE + 1])
    with open_cursor() as tx:
        count = len(cancel_unsubscribed(tx, {endpoint.pk: pending_ids[:BATCH_SIZE]}, now))
    job_id = None
    if len(pending_ids) > BATCH_SIZE:
        job = start_backlog_job(actor, Job.Kind.UNSUBSCRIBE, endpoint, action="webhook.unsubscribing_begun")
        job_id = job.public_id
    if state.enabled and state.consecutive_failures and _is_last_attempt_unsubscribed(endpoint):
        # The failures of unwanted events must not disable the endpoint.
        start_generation(actor, endpoint, state, NO_FAILURES, cause="unsubscribed", now=now)
    return Cancellation(count, job_id)


def _is_last_attempt_unsubscribed(endpoint: Endpoint) -> bool:
    # The range and the order make the planner use the (endpoint, id) index.
    attempts = Attempt.objects.filter(endpoint_id__gte=endpoint.pk, endpoint_id__lte=endpoint.pk)
    newest_first = attempts.filter(delivery__isnull=False).order_by("-endpoint_id", "-id")
    delivery_ids = list(newest_first.values_list("delivery_id", flat=True)[:1])
    with open_cursor() as tx:
        return bool(find_unsubscribed(tx, endpoint, delivery_ids))


class UnsubscribeSteps:
    """Runs a job that cancels deliveries. Each batch applies the subscription that is current by then."""

    def find_batch(self, job: Job) -> JobBatch:
        """Find the next pending deliveries."""
        return find_backlog_batch(job, Delivery.objects.all(), BATCH_SIZE)

    def process_batch(self, tx: Tx, job: Job, batch: JobBatch, now: datetime) -> BatchResult:
        """Cancel the excluded deliveries of a batch, unless the endpoint is deleted."""
        endpoint_ids = lock_orderings(tx, [job.endpoint_id or 0])
        done = len(cancel_unsubscribed(tx, dict.fromkeys(endpoint_ids, batch.rows), now))
        return BatchResult(done, len(batch.rows) - done)
