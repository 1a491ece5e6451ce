"""Jobs in the background: a batch of one owner after the other, each in a short transaction of its own."""

import logging
import time
from collections.abc import Callable, Mapping
from datetime import timedelta

from django.db import InterfaceError, InternalError, OperationalError
from django.db.models import F, Min, Q, QuerySet
from django.db.models.functions import Coalesce

from ..actions.jobs.bulk_retry import RetrySteps
from ..actions.jobs.hasten import HastenSteps
from ..actions.jobs.job import OPEN, Portion, Steps, Written, forget_labels, unclaimed
from ..actions.jobs.recover import RecoverSteps
from ..actions.jobs.rows import ClaimLostError, finish, hold, move_on
from ..actions.retention.erase import EraseSteps
from ..conf import current
from ..core.retry import backoff
from ..db import transactions
from ..db.reconnect import close_broken_connections
from ..db.transactions import Tx, is_passing, run_transaction
from ..models import Job, PipelineLock
from ..pipeline import announce, publisher
from ..tenancy import is_host_error
from .background import Background, OfProcess
from .throttle import pace

logger = logging.getLogger("webhooks_app.jobs")

# Seconds, longer than the longest batch; so long a job waits for a worker that died.
CLAIM = 60.0
AT_ONCE = 1_000
# How long after its creation a job is retried after temporary errors.
RETRY_PERIOD = timedelta(days=3)

STEPS: Mapping[str, Steps] = {
    Job.Kind.RECOVER: RecoverSteps(),
    Job.Kind.BULK_RETRY: RetrySteps(),
    Job.Kind.ERASE: EraseSteps(),
    Job.Kind.HASTEN: HastenSteps(),
}


def run_jobs(
    *, stopping: Callable[[], bool] = lambda: False, rest: Callable[[float], object] = lambda seconds: None
) -> bool:
    """Work on the open jobs until nobody is needed for any; return whether there was one.

    Several workers may do so at once, each job has one of them at a time. A worker that dies loses at most
    its uncommitted batch: the next one goes on behind the last committed.

    Args:
        stopping: asked between batches whether to return.
        rest: called after each batch with the seconds for which it should rest, to give way to live work.
    """
    alias, worked = current().DATABASE, False
    while turns := _turns(alias):
        for job_id in turns:
            if stopping():
                return worked
            began = time.monotonic()
            worked = take_turn(alias, job_id) or worked
            rest(pace.rest(time.monotonic() - began))
    return worked


def _turns(alias: str) -> list[int]:
    """Return the oldest free job of each owner, first whose last turn is longest ago."""
    first = _free(alias).order_by().values("tenant_id", "partner_id").annotate(first=Min("pk"))
    keys = list(first.values_list("first", flat=True)[:AT_ONCE])
    # A free job was claimed until it got as far as it is.
    rows = Job.objects.using(alias).filter(pk__in=keys).values_list("claimed_until", "pk")
    return [pk for _, pk in sorted((until.timestamp() if until else 0.0, pk) for until, pk in rows)]


def _free(alias: str) -> QuerySet[Job]:
    return Job.objects.using(alias).filter(unclaimed(transactions.db_now(alias)), state__in=OPEN)


def take_turn(alias: str, job_id: int) -> bool:
    """Claim a job and do one batch of it; return whether it was free and open."""
    job = _claimed(alias, job_id)
    if job is None:
        return False
    try:
        steps = STEPS[job.kind]
        # A cancelled job need not look for more.
        cancelled = job.cancel_requested_at is not None
        portion = Portion((), job.cursor, is_last=False) if cancelled else steps.look(alias, job)
        written = run_transaction(alias, lambda tx: _write(tx, steps, job, portion), durable=False)
        publisher.wake()
        if written.at is not None:
            announce.ended(written.ended, written.at)
    except ClaimLostError:
        logger.info("job %s was taken over or ended", job.public_id)
    except Exception as error:  # whatever it is must not stop the other jobs
        if isinstance(error, OperationalError | InterfaceError | InternalError) and is_passing(alias, error):
            logger.warning("job %s waits: %s", job.public_id, type(error).__name__)
        elif not _postpone(alias, job, error):
            logger.exception("job %s failed", job.public_id)
            _fail(alias, job, type(error).__name__)
    return True


def _claimed(alias: str, job_id: int) -> Job | None:
    now = transactions.db_now(alias)
    rows = Job.objects.using(alias).filter(unclaimed(now), pk=job_id, state__in=OPEN)
    job = rows.first()
    if job is None:
        return None
    until = now + timedelta(seconds=CLAIM)
    # Whoever has done a batch meanwhile has left another moment.
    claimed = rows.filter(claimed_until=job.claimed_until).update(
        state=Job.State.RUNNING, claimed_until=until, started_at=Coalesce(F("started_at"), now)
    )
    job.claimed_until = until
    return job if claimed else None


def _write(tx: Tx, steps: Steps, job: Job, portion: Portion) -> Written:
    if job.claimed_until is None:
        raise ClaimLostError
    held = hold(tx, job.pk, claimed_until=job.claimed_until, cursor=job.cursor)
    if held.is_cancelled:
        finish(tx, held, Job.State.CANCELLED, done=0, skipped=0)
        return Written(is_over=True)
    written = steps.write(tx, job, portion, held.now)
    written.at = held.now
    done, skipped = written.done, written.skipped
    written.is_over = bool(written.stop) or (portion.is_last and written.rest is None)
    if written.is_over:
        state = Job.State.FAILED if written.stop else Job.State.SUCCEEDED
        finish(tx, held, state, done=done, skipped=skipped, error=written.stop)
    else:
        rest = timedelta(seconds=written.rest or 0.0)
        move_on(tx, held, cursor=portion.reached, done=done, skipped=skipped, rest=rest)
    return written


def _postpone(alias: str, job: Job, error: Exception) -> bool:
    """Schedule a retry if the error may be temporary, and return whether one was scheduled."""
    if not (is_host_error(error) or isinstance(error, OperationalError | ConnectionError | TimeoutError)):
        return False
    close_broken_connections()
    now = transactions.db_now(alias)
    if now - job.created_at > RETRY_PERIOD:
        return False
    delay = backoff((now - job.created_at).total_seconds(), minimum=EVERY, maximum=CLAIM)
    logger.error(
        "A batch of job %s failed. The worker retries in %.0f s.", job.public_id, delay, exc_info=error
    )
    claimed = Job.objects.using(alias).filter(pk=job.pk, claimed_until=job.claimed_until, state__in=OPEN)
    claimed.update(claimed_until=now + timedelta(seconds=delay))
    return True


def _fail(alias: str, job: Job, error: str) -> None:
    mine = Job.objects.using(alias).filter(pk=job.pk, claimed_until=job.claimed_until, state__in=OPEN)
    forget_labels(mine)
    mine.update(
        state=Job.State.FAILED, error=error, finished_at=transactions.db_now(alias), claimed_until=None
    )


LOCK = "jobs"
# Seconds. Between two looks for jobs that other processes begin; and how long one that died keeps others
# away.
EVERY, PATIENCE = 5.0, 15.0


class JobThread(Background):
    """A process's thread for jobs. One of them works at a time, lest bulk work takes every process."""

    name = "jobs"

    def __init__(self, *, every: float = EVERY) -> None:
        self._until = 0
        super().__init__(every=every)

    def _look(self) -> None:
        if _free(current().DATABASE).exists():
            run_jobs(stopping=lambda: not self._is_mine(), rest=self._stopping.wait)
            if self._take(0):
                self._called.set()  # whoever began a job meanwhile has found the place taken

    def _is_mine(self) -> bool:
        """Keep the place of the one that works, or take it when nobody has it."""
        return not self._stopping.is_set() and self._take(PATIENCE)

    def _take(self, seconds: float) -> bool:
        alias = current().DATABASE
        now = int(transactions.db_now(alias).timestamp() * 1000)
        locks = PipelineLock.objects.using(alias)
        locks.bulk_create([PipelineLock(name=LOCK)], ignore_conflicts=True)
        until = now + int(seconds * 1000)
        mine = locks.filter(name=LOCK).filter(Q(value=self._until) | Q(value__lt=now)).update(value=until)
        self._until = until if mine else -1
        return bool(mine)


thread = OfProcess(JobThread)
