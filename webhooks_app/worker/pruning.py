"""The thread that prunes, in a Celery worker or in `webhooks_run`.

A Celery task only requests a run. Pruning can take much longer than the project's task time limit, and Celery
would then kill a process that also sends deliveries. The request is stored in the database, so that any
worker continues the run if its process exits.
"""

import time
from datetime import timedelta
from typing import Final

from django.db import connections

from ..actions.retention.prune import prune
from ..beat import PRUNE_CHECK_SECONDS, PRUNE_INTERVAL_SECONDS
from ..db import pruning_state, transactions
from ..db.locks import ExpiringLock
from ..pipeline.master_keys import may_take_work
from .background import BackgroundThread, hold_per_process

PRUNE_INTERVAL: Final = timedelta(seconds=PRUNE_INTERVAL_SECONDS)
# How often an idle thread looks for a run that another process left unfinished.
POLL_INTERVAL_SECONDS: Final = 60.0
# If a batch takes longer than this, a second worker may take over. That only wastes work.
CLAIM_DURATION: Final = timedelta(seconds=30)
RENEWAL_INTERVAL_SECONDS: Final = 5.0
RETRY_DELAY: Final = timedelta(minutes=1)
# After each batch, the thread pauses for this share of the batch's duration, which leaves the interpreter and
# the database to deliveries.
PAUSE_RATIO: Final = 0.5
MAX_PAUSE_SECONDS: Final = 1.0


class PruningThread(BackgroundThread):
    """Prunes while a requested run is unfinished and no other worker is working on it.

    With `schedule`, the thread also requests a run itself, at startup and then at that interval.
    """

    name = "pruning"

    def __init__(self, *, schedule: timedelta | None = None) -> None:
        self._schedule = schedule
        self._next_request_at = time.monotonic()
        # The `next_run_in` of the requests that are not in the database yet, by `only_if_due`.
        self._requests: dict[bool, timedelta | None] = {}
        self._batch_started_at = 0.0
        self._renewed_at = 0.0
        super().__init__(interval=POLL_INTERVAL_SECONDS)
        self.wake()  # This process may replace one that was pruning.

    def request_run(self, next_run_in: timedelta | None, *, only_if_due: bool = False) -> None:
        """Request a run without waiting for the database. `next_run_in` is None if it is unknown."""
        self._requests[only_if_due] = next_run_in
        self.wake()

    def _is_busy(self) -> bool:
        # Celery may replace the process right after the task that requested the run.
        return bool(self._requests)

    def _poll(self) -> None:
        self._store_request()
        while not self._stopping.is_set() and (claim := self._claim_run()):
            self._prune(claim)
        connections.close_all()

    def _store_request(self) -> None:
        if self._schedule is not None and time.monotonic() >= self._next_request_at:
            self._next_request_at = time.monotonic() + self._schedule.total_seconds()
            self._requests[False] = self._schedule
        while self._requests:
            only_if_due, next_run_in = self._requests.popitem()
            try:
                _request_run(next_run_in, only_if_due=only_if_due)
            except Exception:
                if not self._stopping.is_set():
                    self._requests.setdefault(only_if_due, next_run_in)
                raise

    def _claim_run(self) -> ExpiringLock | None:
        if pruning_state.load_state().pending_since is None or not may_take_work():
            return None
        claim = ExpiringLock(pruning_state.CLAIM_LOCK)
        self._renewed_at = time.monotonic()
        return claim if claim.acquire(CLAIM_DURATION) else None

    def _prune(self, claim: ExpiringLock) -> None:
        self._batch_started_at = time.monotonic()
        try:
            prune(should_continue=lambda: self._pause(claim), is_continuation=True)
        except Exception:
            claim.extend(RETRY_DELAY)
            raise
        claim.release()

    def _pause(self, claim: ExpiringLock) -> bool:
        """Pause between two batches, and return whether to continue."""
        seconds = min(MAX_PAUSE_SECONDS, (time.monotonic() - self._batch_started_at) * PAUSE_RATIO)
        if self._stopping.wait(seconds):
            return False
        self._store_request()
        self._batch_started_at = time.monotonic()
        if time.monotonic() - self._renewed_at < RENEWAL_INTERVAL_SECONDS:
            return True
        self._renewed_at = time.monotonic()
        return claim.extend(CLAIM_DURATION)


thread = hold_per_process(PruningThread)


def _request_run(next_run_in: timedelta | None, *, only_if_due: bool) -> None:
    """Store a request, unless it is conditional and the last one was less than an interval ago."""
    requested_at = pruning_state.load_state().requested_at if only_if_due else None
    wait = timedelta() if requested_at is None else requested_at + PRUNE_INTERVAL - transactions.db_now()
    # The margin keeps a message that arrives slightly early from being skipped.
    if wait.total_seconds() < PRUNE_CHECK_SECONDS / 2:
        pruning_state.request_run()
        _expect_next_run(next_run_in)
    elif next_run_in is not None and next_run_in > wait:
        pruning_state.record_schedule(next_run_in)


def _expect_next_run(next_run_in: timedelta | None) -> None:
    """Record when the doctor expects the next run. Beat can ask for one more often than it is due."""
    pruning_state.record_schedule(None if next_run_in is None else max(next_run_in, PRUNE_INTERVAL))


def prune_in_caller(next_run_in: timedelta | None, *, max_seconds: float) -> None:
    """Prune in the calling thread, and ask the workers to finish what takes longer than `max_seconds`."""
    if not may_take_work():
        return
    _expect_next_run(next_run_in)
    if not prune(max_seconds=max_seconds).finished:
        pruning_state.request_run()
