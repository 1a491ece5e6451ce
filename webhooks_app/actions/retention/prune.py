"""Delete data that is past its retention period, in short transactions that do not block deliveries.

The cutoff is the time before which data is past its retention period. These rules apply:

- A delivery and its attempts are deleted when the delivery's `finished_at` is before the cutoff.
- The attempts of test events are deleted by `created_at`, and events are deleted by `occurred_at`.
- An outbox entry that has not been fanned out is kept, unless it is quarantined because its fan-out failed.
- An event with pending deliveries is kept, so pruning first expires the deliveries that are too old.
- An event's row stays, without its payload, until its last delivery is deleted. The attempts keep their
  responses, but lose their digests and signatures, which could confirm a guess of the payload.
- PAYLOAD_RETENTION_DAYS can remove payloads and responses sooner. See `prune_payloads`.
- A deleted endpoint's row stays until no delivery or attempt refers to it.

Pruning also removes expired idempotency keys and signing secrets, old jobs, full token buckets and old audit
entries.
"""

import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime

from django.db import Error

from ...db import pruning_state, transactions
from ...db.tenancy import load_retention
from ..access import audit
from ..access.actor import operator
from .prune_payloads import prune_overdue_payloads, prune_payloads
from .prune_records import (
    prune_buckets,
    prune_counted_rows,
    prune_evidence,
    prune_handler_runs,
    prune_idempotency,
    prune_inbound,
    prune_jobs,
    prune_links,
    prune_quarantined,
    prune_receipts,
    prune_received,
    prune_rejected_records,
    prune_secrets,
)
from .prune_rows import (
    Batches,
    PruneRun,
    expire_held_deliveries,
    finish_orphaned_deliveries,
    prune_deliveries,
    prune_deliveries_of_short_periods,
    prune_endpoints,
    prune_events,
    prune_test_attempts,
)

logger = logging.getLogger("webhooks_app.pipeline")

type Step = Callable[[PruneRun], Batches]

# While a step has a backlog, each later step runs one batch for this many of its batches. An equal share
# would be wasteful, because an event whose deliveries still exist has to be cleared first and deleted later.
BATCHES_PER_TURN = 10
PROGRESS_INTERVAL_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class PruneResult:
    """The number of deleted rows of each kind. `finished` is false if the run reached its time limit."""

    events: int = 0
    deliveries: int = 0
    attempts: int = 0
    outbox: int = 0
    payloads: int = 0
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


_STEPS: tuple[Step, ...] = (
    finish_orphaned_deliveries,
    expire_held_deliveries,
    prune_deliveries,
    prune_deliveries_of_short_periods,
    prune_test_attempts,
    prune_events,
    prune_overdue_payloads,
    prune_payloads,
    prune_endpoints,
    prune_quarantined,
    prune_idempotency,
    prune_jobs,
    prune_secrets,
    prune_received,
    prune_inbound,
    prune_handler_runs,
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
    should_continue: Callable[[], bool] = lambda: True,
    is_continuation: bool = False,
) -> PruneResult:
    """Delete data older than RETENTION_DAYS or the tenant's own retention period.

    It is safe to interrupt this function, run it again or run it concurrently.

    Args:
        now: The time from which cutoffs are calculated. Defaults to the database time.
        batch: The number of rows per transaction.
        max_seconds: Stop after the batch that exceeds this time. None runs to completion.
        on_progress: A progress callback that receives the counts between batches.
        should_continue: A function that is called between batches, and ends the run by returning False.
        is_continuation: Skip the deliveries that an interrupted run has already scanned.

    Raises:
        Exception: The first error of any step. The other steps have still run.
    """
    request_number = pruning_state.load_state().request_number
    retention = load_retention(keep_on_error=True)
    run = PruneRun(now or transactions.db_now(), batch, retention, is_continuation)
    errors: list[Exception] = []
    started_at = recorded_at = time.monotonic()
    finished = True
    for _ in _run_steps(run, errors):
        if on_progress is not None:
            on_progress(run.counts)
        checked_at = time.monotonic()
        if checked_at - recorded_at >= PROGRESS_INTERVAL_SECONDS:
            pruning_state.record_progress()
            recorded_at = checked_at
        if (max_seconds is not None and checked_at - started_at > max_seconds) or not should_continue():
            finished = False
            break
    if run.counts.total():
        audit.record(operator("system", "prune"), "retention.pruned", details=dict(run.counts))
    errors += run.outbox_errors.values()
    if errors:
        raise errors[0]
    if finished:
        pruning_state.record_finish(request_number)
    else:
        pruning_state.record_progress()
    return PruneResult(**run.counts, finished=finished)


def _run_steps(run: PruneRun, errors: list[Exception]) -> Batches:
    """Run the steps in order, and give the later ones regular turns so that a backlog cannot starve them.

    Each step starts again when the steps before it have finished, because they can release more of its rows.
    """
    later_steps = {step: _run_step(step, run, errors) for step in _STEPS}
    for step in _STEPS:
        later_steps.pop(step, None)
        for batch_number, _ in enumerate(_run_step(step, run, errors)):
            yield
            if batch_number % BATCHES_PER_TURN == 0:
                yield from _take_turns(later_steps)


def _take_turns(steps: dict[Step, Batches]) -> Batches:
    """Run one batch of each step, and remove the steps that have finished."""
    for step, batches in list(steps.items()):
        try:
            next(batches)
        except StopIteration:
            del steps[step]
        else:
            yield


def _run_step(step: Step, run: PruneRun, errors: list[Exception]) -> Batches:
    """Run a step and collect its error, so that the other kinds of data are still pruned."""
    try:
        yield from step(run)
    except Exception as error:
        try:
            pruning_state.record_failure()
        except Error:  # No step can succeed without this database.
            raise error from error.__cause__
        logger.warning("Pruning continues after %s in %s().", type(error).__name__, step.__name__)
        errors.append(error)
