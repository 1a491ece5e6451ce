"""The row of a job in a batch's transaction: held by its claim, moved on together with what was done."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Generic, TypeVar

from ...db import transactions
from ...db.transactions import Tx
from ...models import Endpoint, Job
from ...pipeline.states import lock_states


class ClaimLostError(Exception):
    """Another worker has the job, or somebody has ended it: nothing of this batch may be written."""


@dataclass(frozen=True, slots=True)
class Held:
    """A job whose row this transaction has locked, and the time."""

    id: int
    total: int
    done: int
    skipped: int
    is_cancelled: bool
    now: datetime


def hold(tx: Tx, job_id: int, *, claimed_until: datetime, cursor: int) -> Held:
    """Lock the row of a job; it must be as it was claimed.

    Raises ClaimLostError.
    """
    tx.execute(
        f"""SELECT COALESCE(j.total, 0), j.done, j.skipped, j.cancel_requested_at IS NOT NULL,
        {tx.dialect.now_sql} FROM (SELECT total, done, skipped, cancel_requested_at FROM webhooks_app_job
        WHERE id = %s AND state = 'running' AND claimed_until = %s AND cursor = %s
        {tx.dialect.lock_row}) AS j""",
        [job_id, tx.dialect.time(claimed_until), cursor],
    )
    row = tx.row()
    if row is None:
        raise ClaimLostError
    total, done, skipped, is_cancelled, now = row
    return Held(job_id, total, done, skipped, bool(is_cancelled), transactions.read(now))


def move_on(
    tx: Tx, held: Held, *, cursor: int, done: int, skipped: int, rest: timedelta = timedelta()
) -> None:
    """Note how far the job is and when it got there, and let whoever comes next have it, after its rest."""
    Job.objects.using(tx.alias).filter(pk=held.id).update(
        cursor=cursor, done=held.done + done, skipped=held.skipped + skipped, claimed_until=held.now + rest
    )


def note(tx: Tx, job_id: int, params: Mapping[str, Any]) -> None:
    """Store what a job goes by from here on, as JSON; its row is locked."""
    Job.objects.using(tx.alias).filter(pk=job_id).update(params=dict(params))


def finish(tx: Tx, held: Held, state: str, *, done: int, skipped: int, error: str = "") -> None:
    """End a job; when it succeeded, what was counted and not done is skipped."""
    done += held.done
    skipped += held.skipped
    if state == "succeeded":
        skipped = max(skipped, held.total - done)
    job = Job.objects.using(tx.alias).filter(pk=held.id)
    job.update(
        state=state,
        done=done,
        skipped=skipped,
        total=max(held.total, done + skipped),
        error=error,
        finished_at=held.now,
        claimed_until=None,
    )
    # The labels that an erasure looked for may be what was to be forgotten.
    job.filter(kind=Job.Kind.ERASE).update(params={})


def lock_orderings(tx: Tx, endpoint_ids: Collection[int]) -> dict[int, str | None]:
    """Lock the state rows of these endpoints; return the ordering of each, None for a disabled one.

    Deleted ones are left out.
    """
    enabled = {key: state.enabled for key, state in lock_states(tx, endpoint_ids).rows.items()}
    # A later statement: it sees what was committed while the lock was waited for.
    endpoints = Endpoint.objects.using(tx.alias).filter(pk__in=sorted(enabled), deleted_at__isnull=True)
    return {pk: ordering if enabled[pk] else None for pk, ordering in endpoints.values_list("pk", "ordering")}


T = TypeVar("T")

FIRST = 4_096
LARGEST = 262_144
GROWTH = 4
PATIENCE = 0.5


@dataclass(frozen=True, slots=True)
class Found(Generic[T]):
    """Some rows in the order of their keys, and the key up to which there are no others."""

    rows: Sequence[T]
    reached: int


def walk(
    read: Callable[[int, int, int], Sequence[T]],
    key: Callable[[T], int],
    *,
    after: int,
    last: int,
    limit: int,
) -> Found[T]:
    """Collect at most `limit` rows with keys above `after` and up to `last`, for about half a second.

    Args:
        read: returns the rows with low < key <= high in their order, at most so many.
        key: of a row.
    """
    rows: list[T] = []
    size, until = FIRST, time.monotonic() + PATIENCE
    while after < last and len(rows) < limit:
        began, high = time.monotonic(), min(after + size, last)
        room = limit - len(rows)
        found = read(after, high, room)
        rows += found
        after = key(found[-1]) if len(found) == room else high
        now = time.monotonic()
        if now > until:
            break
        # Of costly rows a larger step could take many times as long as it may.
        if len(found) < room // GROWTH and now + GROWTH * (now - began) < until:
            size = min(size * GROWTH, LARGEST)
    return Found(rows, after)
