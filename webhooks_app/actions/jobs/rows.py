"""Helpers for job batches: lock the job, save its progress in the same transaction, and scan key ranges."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar

from ...db import transactions
from ...db.transactions import Tx
from ...models import Endpoint, Job
from ...pipeline.scheduling.states import lock_states


class ClaimLostError(Exception):
    """Another worker has claimed the job, or the job has finished. The batch must not be written."""


@dataclass(frozen=True, slots=True)
class LockedJob:
    """A job whose row this transaction has locked, with the current database time."""

    id: int
    total: int
    done: int
    skipped: int
    is_cancelled: bool
    now: datetime


def lock_job(tx: Tx, job_id: int, *, claimed_until: datetime, cursor: int) -> LockedJob:
    """Lock a job's row. Raise ClaimLostError if the row has changed since this worker claimed the job."""
    claimed = Job.objects.using(tx.alias).filter(
        pk=job_id, state=Job.State.RUNNING, claimed_until=claimed_until, cursor=cursor
    )
    job = claimed.select_for_update(no_key=True).defer("params", "payload").first()
    if job is None:
        raise ClaimLostError
    is_cancelled, now = job.cancel_requested_at is not None, transactions.db_now(tx.alias)
    return LockedJob(job_id, job.total or 0, job.done, job.skipped, is_cancelled, now)


def save_progress(
    tx: Tx, locked_job: LockedJob, *, cursor: int, done: int, skipped: int, delay: timedelta = timedelta()
) -> None:
    """Save the job's progress and release its claim. Any worker can claim it again after `delay`."""
    Job.objects.using(tx.alias).filter(pk=locked_job.id).update(
        cursor=cursor,
        done=locked_job.done + done,
        skipped=locked_job.skipped + skipped,
        claimed_until=locked_job.now + delay,
        progress_at=locked_job.now,
    )


def save_params(tx: Tx, job_id: int, params: Mapping[str, Any]) -> None:
    """Replace the parameters of a locked job."""
    Job.objects.using(tx.alias).filter(pk=job_id).update(params=dict(params))


def finish_job(
    tx: Tx, locked_job: LockedJob, state: str, *, done: int, skipped: int, error: str = ""
) -> None:
    """Finish a job. If it succeeded, rows that were counted but not processed are reported as skipped."""
    done += locked_job.done
    skipped += locked_job.skipped
    if state == "succeeded":
        skipped = max(skipped, locked_job.total - done)
    job = Job.objects.using(tx.alias).filter(pk=locked_job.id)
    job.update(
        state=state,
        done=done,
        skipped=skipped,
        total=max(locked_job.total, done + skipped),
        error=error,
        finished_at=locked_job.now,
        claimed_until=None,
        payload=None,
    )
    # An erasure's search criteria can themselves be personal data.
    job.filter(kind=Job.Kind.ERASE).update(params={})


def lock_orderings(tx: Tx, endpoint_ids: Collection[int]) -> dict[int, str | None]:
    """Lock these endpoints' state rows and return each endpoint's ordering mode.

    The result has None instead of a mode for a disabled endpoint. Deleted endpoints are omitted.
    """
    # All jobs share one thread, so a job must not wait long for a transaction that has locked its endpoint.
    if timeouts_sql := tx.dialect.timeouts_sql(durable=False, short_lock_timeout=True):
        tx.execute(timeouts_sql)
    enabled = {key: state.enabled for key, state in lock_states(tx, endpoint_ids).rows.items()}
    # A separate query sees changes that were committed while this transaction waited for the locks.
    endpoints = Endpoint.objects.using(tx.alias).filter(pk__in=sorted(enabled), deleted_at__isnull=True)
    return {pk: ordering if enabled[pk] else None for pk, ordering in endpoints.values_list("pk", "ordering")}


T = TypeVar("T")

# The number of primary keys that one query covers. The range grows by GROWTH_FACTOR while few rows match.
INITIAL_RANGE_SIZE = 4_096
MAX_RANGE_SIZE = 262_144
GROWTH_FACTOR = 4
SCAN_TIMEOUT_SECONDS = 0.5


@dataclass(frozen=True, slots=True)
class ScanResult(Generic[T]):
    """Rows in key order, and the key up to which the scan is complete."""

    rows: Sequence[T]
    cursor: int


def scan_key_ranges(
    read: Callable[[int, int, int], Sequence[T]],
    key: Callable[[T], int],
    *,
    after: int,
    last: int,
    limit: int,
) -> ScanResult[T]:
    """Collect up to `limit` rows with `after < key <= last`, scanning for about half a second at most.

    Args:
        read: Called as `read(low, high, limit)`. It returns rows with `low < key <= high` in key order.
        key: Returns a row's key.
    """
    rows: list[T] = []
    range_size, deadline = INITIAL_RANGE_SIZE, time.monotonic() + SCAN_TIMEOUT_SECONDS
    while after < last and len(rows) < limit:
        started, high = time.monotonic(), min(after + range_size, last)
        remaining = limit - len(rows)
        found = read(after, high, remaining)
        rows += found
        after = key(found[-1]) if len(found) == remaining else high
        now = time.monotonic()
        if now > deadline:
            break
        # Widen the range only if the larger query is expected to finish before the deadline.
        if len(found) < remaining // GROWTH_FACTOR and now + GROWTH_FACTOR * (now - started) < deadline:
            range_size = min(range_size * GROWTH_FACTOR, MAX_RANGE_SIZE)
    return ScanResult(rows, after)
