"""A Celery pool of real delivery workers that run one at a time, in simulated time.

A worker waits for results and wake-up messages in `Senders.wait()`. The senders here send each request
immediately, and turn that wait into a handover to the test's thread.
"""

import threading

from tests.support.timeouts import TIMEOUT_SECONDS
from webhooks_app.core.passes import PAUSE_SECONDS
from webhooks_app.destinations.base import run_steps
from webhooks_app.pipeline.sending.send import post
from webhooks_app.worker import loop
from webhooks_app.worker.schedule import SharedTimes

POOL_SIZE = 2
# The workers are quiet once these waits, in seconds, have passed without a request. The short waits cover
# the poll interval. The long one covers a sweep and the retries of the `quick` policy.
QUIET_WAITS = (0.3, 0.3, 0.3, 8.0)
MAX_TURNS = 2_000


class SteppedSenders:
    max_requests = 256

    def __init__(self):
        self._is_woken = False
        self._may_run = threading.Semaphore(0)
        self._is_waiting = threading.Semaphore(0)
        self._is_released = False
        self._has_started = False
        self.is_pausing = False

    def submit(self, steps):
        run_steps(steps, post)

    def wake(self):
        self._is_woken = True

    def wait(self, seconds):
        has_work = self._has_started and (self._is_woken or not seconds)
        if not has_work and not self._is_released:
            self._has_started = True
            self.is_pausing = seconds <= 1.01 * PAUSE_SECONDS
            self._is_waiting.release()
            self._may_run.acquire()
        self._is_woken = False

    def catch_up(self, get_record_time):
        """Yield nothing, because each request has already finished."""
        return iter(())

    def close(self):
        """Implement the senders' interface."""

    def wait_for_worker(self):
        assert self._is_waiting.acquire(timeout=TIMEOUT_SECONDS), "The worker's loop never waits."

    def give_turn(self):
        """Let the worker run until it has nothing to do."""
        self._may_run.release()
        self.wait_for_worker()

    def release(self):
        """Let the worker run freely, so that it can shut down."""
        self._is_released = True
        self._may_run.release()


class Pool:
    """As under a light load, only the first process gets the wake-up messages."""

    def __init__(self, clock, receiver, monkeypatch):
        self._clock = clock
        self._receiver = receiver
        self._workers = []
        self._times = SharedTimes()
        monkeypatch.setattr(loop, "build_senders", SteppedSenders)

    def start(self):
        while len(self._workers) < POOL_SIZE:
            self._workers.append(loop.Worker(shared_times=self._times))
            self._workers[-1].senders.wait_for_worker()

    def stop(self):
        while self._workers:
            worker = self._workers.pop()
            worker.drain(0)
            worker.senders.release()
            assert worker.drain(TIMEOUT_SECONDS), "A worker did not shut down."

    def wake(self):
        if self._workers:
            self._workers[0].wake()

    def run_until_quiet(self):
        waits = list(QUIET_WAITS)
        for _ in range(MAX_TURNS):
            request_count = len(self._receiver.requests)
            for worker in self._workers:
                worker.senders.give_turn()
            if len(self._receiver.requests) > request_count:
                waits = list(QUIET_WAITS)
            if any(worker.senders.is_pausing for worker in self._workers):
                self._clock.advance(seconds=1.01 * PAUSE_SECONDS)
            elif waits:
                self._clock.advance(seconds=waits.pop(0))
            else:
                return
        raise AssertionError("The workers never stop sending.")
