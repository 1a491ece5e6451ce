"""Run the batches of background jobs, round-robin by owner."""

import time
from collections.abc import Callable
from datetime import timedelta

from django.db.models import Case, F, Q, QuerySet, When, Window
from django.db.models.functions import Coalesce, RowNumber

from ..actions.jobs.job import ACTIVE_STATES, QUEUE, build_unclaimed_filter
from ..actions.jobs.runner import run_batch
from ..db import transactions
from ..db.locks import ExpiringLock
from ..db.switchover import close_read_only_connections
from ..models import Job
from ..pipeline.master_keys import may_take_work
from .background import BackgroundThread, hold_per_process
from .loop import get_job_delay

MAX_JOBS_PER_ROUND = 1_000


def run_jobs(
    *, stopping: Callable[[], bool] = lambda: False, sleep: Callable[[float], object] = lambda seconds: None
) -> bool:
    """Run pending jobs until none can be claimed, and return whether any ran.

    Workers can call this concurrently, because each batch is claimed. If a worker dies, the next one resumes
    after the last committed batch.

    Args:
        stopping: called between batches. If it returns True, the function returns.
        sleep: called after each batch with the seconds to sleep, which leaves capacity for live traffic.
    """
    has_run = False
    while (job_ids := _get_next_jobs()) and may_take_work():
        has_claimed = False
        for job_id in job_ids:
            if stopping():
                return has_run
            started = time.monotonic()
            if run_batch(job_id):
                has_run = has_claimed = True
            sleep(get_job_delay(time.monotonic() - started))
        if not has_claimed:  # A locked job stays in the list.
            break
    return has_run


def _get_next_jobs() -> list[int]:
    """Return the next unclaimed job of each queue, least recently run first.

    Erasures and withdrawals concern different customers, so those of one queue take turns. Other jobs run
    oldest first, which keeps their events in order. A broadcast also waits for a claimed earlier one.
    """
    is_broadcast = Q(kind=Job.Kind.BROADCAST)
    broadcasts = Job.objects.filter(is_broadcast, state__in=ACTIVE_STATES).order_by("pk")
    jobs = _get_unclaimed_jobs().filter(~is_broadcast | Q(pk__in=broadcasts.values("pk")[:1]))
    # For an unclaimed job, `claimed_until` is when its last batch ended.
    idle_since = Coalesce("claimed_until", "created_at")
    turn = Case(When(kind__in=(Job.Kind.ERASE, Job.Kind.WITHDRAW), then=idle_since))
    place = Window(RowNumber(), partition_by=["tenant_id", "partner_id", QUEUE], order_by=[turn, "pk"])
    first = jobs.alias(place=place).filter(place=1).order_by(F("claimed_until").asc(nulls_first=True), "pk")
    return list(first.values_list("pk", flat=True)[:MAX_JOBS_PER_ROUND])


def _get_unclaimed_jobs() -> QuerySet[Job]:
    return Job.objects.filter(build_unclaimed_filter(transactions.db_now()), state__in=ACTIVE_STATES)


# The name of the lock that lets one process at a time run jobs.
LOCK = "jobs"
# The interval between polls for jobs from other processes. It is longer than the interval of Celery beat's
# messages, so that a thread does not poll twice for each of them.
POLL_SECONDS = 7.0
# The time after which a dead worker's lock expires.
LOCK_SECONDS = 15.0


class JobThread(BackgroundThread):
    """A process's job thread.

    A lock in the database lets only one process run jobs at a time, so that jobs cannot occupy every process.
    """

    name = "jobs"

    def __init__(self, *, interval: float = POLL_SECONDS) -> None:
        self._run_lock = ExpiringLock(LOCK)
        super().__init__(interval=interval)

    def _poll(self) -> None:
        # The first query does not need the database's time, which halves the cost of an idle poll.
        has_active_jobs = Job.objects.filter(state__in=ACTIVE_STATES).exists()
        if has_active_jobs and _get_unclaimed_jobs().exists():
            has_run = run_jobs(stopping=lambda: not self._prepare_batch(), sleep=self._stopping.wait)
            if self._run_lock.release() and has_run:
                self._wakeup.set()  # A job may have been created while this thread held the lock.

    def _prepare_batch(self) -> bool:
        """Acquire or renew the lock, and return whether this thread may continue."""
        close_read_only_connections()  # An erasure would miss the new entries of an outbox that has moved.
        return not self._stopping.is_set() and self._run_lock.acquire(timedelta(seconds=LOCK_SECONDS))


thread = hold_per_process(JobThread)
