"""The thread that starts, restarts and stops the other threads of a worker process.

It never uses the database or the network, so it keeps running when they do not respond.
"""

import logging
import threading
import time
from collections.abc import Sequence
from typing import Final

from ..liveness import LivenessFile
from ..scrubbing import protect_error_reports
from . import loop, shutdown
from .background import hold_per_process
from .pool import PoolState
from .services import Service, Start, list_started_threads

logger = logging.getLogger("webhooks_app.pipeline")

STOP_CHECK_SECONDS: Final = 0.1
THREAD_CHECK_SECONDS: Final = 1.0


class Supervisor:
    """Keeps the services running until the worker shuts down, and reports the liveness of the process.

    Args:
        is_stopped_by_pool: a shutdown can begin with the pool's flag, before `drain()` is called.
    """

    def __init__(
        self, *, services: Sequence[Service], pool: PoolState, is_stopped_by_pool: bool = True
    ) -> None:
        self._interval = STOP_CHECK_SECONDS if is_stopped_by_pool else THREAD_CHECK_SECONDS
        self._services = services
        self._pool = pool
        self._liveness = LivenessFile()
        self._loop_active_at = time.monotonic()
        self._last_error = ""
        self._is_draining = False
        # Held while threads are started, so that a drain cannot miss one.
        self._start_lock = threading.Lock()
        self._closed = threading.Event()
        self._check()
        self._thread = threading.Thread(target=self._run, name="webhooks-supervisor", daemon=True)
        self._thread.start()

    @property
    def is_alive(self) -> bool:
        """Whether the supervisor's thread is running."""
        return self._thread.is_alive()

    @property
    def is_stopping(self) -> bool:
        """Whether this process is shutting down, so that no thread may start."""
        return self._is_draining or self._pool.is_stopping

    def drain(self, *, is_pool_process: bool = False) -> bool:
        """Stop the services, wait for the work that they have started, and return whether it finished."""
        with self._start_lock:
            self._is_draining = True
            self._pool.resign()
        try:
            return shutdown.drain(
                self._services, is_replaced=lambda: is_pool_process and not self._pool.is_stopping
            )
        finally:
            self._closed.set()
            self._thread.join()
            for service in self._services:
                service.holder.present = None

    def _run(self) -> None:
        checked_at = 0.0  # In a pool, the second check follows quickly, because it confirms the leadership.
        stopped: set[object] = set()
        while not self._closed.wait(self._interval):
            if self.is_stopping:
                # A task that was already running can still start a thread, so this is checked repeatedly.
                for thread in set(list_started_threads(self._services)) - stopped:
                    thread.stop()
                    stopped.add(thread)
            if time.monotonic() - checked_at >= THREAD_CHECK_SECONDS:
                checked_at = time.monotonic()
                self._check()
        self._liveness.remove()

    def _check(self) -> None:
        protect_error_reports()
        for step in (self._start_missing_threads, self._report_liveness):
            try:
                step()
            except Exception as error:  # The next check retries, so a lasting error is logged only once.
                if type(error).__name__ != self._last_error:
                    logger.exception("Could not start a thread or write the liveness file.")
                self._last_error = type(error).__name__

    def _start_missing_threads(self) -> None:
        with self._start_lock:
            if self.is_stopping:
                return
            is_leader = self._pool.try_to_lead()
            uptime = time.monotonic() - self._pool.started_at
            for service in self._services:
                is_wanted = service.start is Start.EVERY_PROCESS or (
                    service.start is Start.POOL_LEADER and is_leader
                )
                if is_wanted and uptime >= service.delay_seconds:
                    _ensure_running(service)

    def _report_liveness(self) -> None:
        worker = loop.running.present
        if worker is None or self.is_stopping:
            self._loop_active_at = time.monotonic()
        else:
            # A loop that dies before it finishes an iteration does not count, however often it is restarted.
            self._loop_active_at = max(self._loop_active_at, worker.get_active_time())
        self._liveness.update(inactive_seconds=time.monotonic() - self._loop_active_at)


def _ensure_running(service: Service) -> None:
    previous = service.holder.present
    thread = service.holder.get(**service.options)
    if thread is not previous:
        if previous is not None:
            logger.error("The thread of %s exited unexpectedly and was restarted.", type(thread).__name__)
        thread.wake()


supervisor = hold_per_process(Supervisor)
