"""The thread that prunes, in a Celery worker or in `webhooks_run`.

A Celery task only requests a run. Pruning can take much longer than the project's task time limit, and Celery
would then kill a process that also sends deliveries. The request is stored in the database, so that any
worker continues the run if its process exits.

The time of the next run is stored too, because beat forgets it if it restarts without its schedule file.
Workers request a scheduled run that beat has missed, unless they can tell that beat has been stopped. They
start no other run.
"""

import math
import time
from collections import deque
from datetime import timedelta
from typing import Final

from django.db import connections

from .. import conf
from ..actions.retention.prune import prune
from ..db import pruning_state, transactions
from ..db.locks import ExpiringLock
from ..pipeline import publisher
from ..pipeline.master_keys import may_take_work
from .background import BackgroundThread, hold_per_process

# How often an idle thread looks for a run that another process left unfinished.
POLL_INTERVAL_SECONDS: Final = 60.0
# If a batch takes longer than this, a second worker may take over. That only wastes work.
CLAIM_DURATION: Final = timedelta(seconds=30)
RENEWAL_INTERVAL_SECONDS: Final = 5.0
RETRY_DELAY: Final = timedelta(minutes=1)
# Beat gets this long to request a run itself, so that the run is not requested twice.
BEAT_GRACE_PERIOD: Final = timedelta(minutes=5)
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
        # The `next_run_in` of the latest request that is not in the database yet.
        self._requests: deque[timedelta | None] = deque(maxlen=1)
        self._beat_seen_at = -math.inf
        self._batch_started_at = 0.0
        self._renewed_at = 0.0
        super().__init__(interval=POLL_INTERVAL_SECONDS)
        self.wake()  # This process may replace one that was pruning.

    def request_run(self, next_run_in: timedelta | None) -> None:
        """Request a run without waiting for the database. `next_run_in` is None if it is unknown."""
        self._requests.append(next_run_in)
        self.wake()

    def notice_beat(self) -> None:
        """Note that Celery beat is running, without waiting for the database."""
        was_running = self._has_seen_beat()
        self._beat_seen_at = time.monotonic()
        if not was_running:
            self.wake()

    def _has_seen_beat(self) -> bool:
        return time.monotonic() - self._beat_seen_at < POLL_INTERVAL_SECONDS

    def _may_beat_be_running(self) -> bool:
        if self._has_seen_beat():
            return True
        # Without a frequent entry for the sweep, a beat that keeps restarting sends nothing at all.
        next_sweep_in = publisher.get_time_to_next_run(publisher.TICK)
        is_silent = next_sweep_in is None or next_sweep_in.total_seconds() > POLL_INTERVAL_SECONDS
        return is_silent and conf.current().PRUNE_EXPECTED_HOURS != 0

    def _is_busy(self) -> bool:
        # Celery may replace the process right after the task that requested the run.
        return bool(self._requests)

    def _poll(self) -> None:
        alias = conf.current().DATABASE
        if self._schedule is None and self._may_beat_be_running():
            self._request_missed_run(alias)
        self._store_request(alias)
        while not self._stopping.is_set() and (claim := self._claim_run(alias)):
            self._prune(alias, claim)
        connections.close_all()

    def _request_missed_run(self, alias: str) -> None:
        # A scheduler that uses the database keeps its own times, and its entry may have been disabled there.
        if publisher.PRUNE not in (publisher.get_scheduled_tasks() or ()):
            return
        next_run_in = publisher.get_time_to_next_run(publisher.PRUNE)
        if next_run_in is None:
            return
        due_at = pruning_state.load_state(alias).due_at
        if due_at is None:
            pruning_state.record_schedule(alias, next_run_in)
        elif transactions.db_now(alias) - due_at >= BEAT_GRACE_PERIOD:
            self._requests.append(next_run_in)

    def _store_request(self, alias: str) -> None:
        if self._schedule is not None and time.monotonic() >= self._next_request_at:
            self._next_request_at = time.monotonic() + self._schedule.total_seconds()
            self._requests.append(self._schedule)
        if not self._requests:
            return
        next_run_in = self._requests.pop()
        try:
            pruning_state.request_run(alias)
            pruning_state.record_schedule(alias, next_run_in)
        except Exception:
            if not self._stopping.is_set():
                self._requests.append(next_run_in)
            raise

    def _claim_run(self, alias: str) -> ExpiringLock | None:
        if pruning_state.load_state(alias).pending_since is None or not may_take_work():
            return None
        claim = ExpiringLock(pruning_state.CLAIM_LOCK)
        self._renewed_at = time.monotonic()
        return claim if claim.acquire(CLAIM_DURATION) else None

    def _prune(self, alias: str, claim: ExpiringLock) -> None:
        self._batch_started_at = time.monotonic()
        try:
            prune(should_continue=lambda: self._pause(alias, claim), is_continuation=True)
        except Exception:
            claim.extend(RETRY_DELAY)
            raise
        claim.release()

    def _pause(self, alias: str, claim: ExpiringLock) -> bool:
        """Pause between two batches, and return whether to continue."""
        seconds = min(MAX_PAUSE_SECONDS, (time.monotonic() - self._batch_started_at) * PAUSE_RATIO)
        if self._stopping.wait(seconds):
            return False
        self._store_request(alias)
        self._batch_started_at = time.monotonic()
        if time.monotonic() - self._renewed_at < RENEWAL_INTERVAL_SECONDS:
            return True
        self._renewed_at = time.monotonic()
        return claim.extend(CLAIM_DURATION)


thread = hold_per_process(PruningThread)


def prune_in_caller(next_run_in: timedelta | None, *, max_seconds: float) -> None:
    """Prune in the calling thread, and ask the workers to finish what takes longer than `max_seconds`."""
    if not may_take_work():
        return
    alias = conf.current().DATABASE
    pruning_state.record_schedule(alias, next_run_in)
    if not prune(max_seconds=max_seconds).finished:
        pruning_state.request_run(alias)
