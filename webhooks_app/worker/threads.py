"""A thread pool for blocking calls to destinations such as Kafka. HTTP requests use an event loop instead."""

import logging
import threading
from collections import Counter, deque
from collections.abc import Callable

from django.db import connections

from ..db.deadlines import supervise_connections
from ..db.switchover import refresh_connections
from ..exceptions import OutOfResources

logger = logging.getLogger("webhooks_app.pipeline")

# An endpoint owner gets another thread only while `used < max(1, free // OWNER_SHARE_DIVISOR)`. An owner
# whose message brokers stop responding therefore cannot occupy the whole pool.
OWNER_SHARE_DIVISOR = 4
# An idle thread exits after this time.
IDLE_EXIT_SECONDS = 10.0


class FairThreads:
    """A bounded thread pool that runs work in FIFO order, but skips owners that already use their share."""

    def __init__(self, max_threads: int) -> None:
        self._max_threads = max_threads
        self._changed = threading.Condition()
        self._waiting: deque[tuple[str, Callable[[], None]]] = deque()
        self._running: Counter[str] = Counter()
        self._threads = self._idle = 0
        self._is_closed = False

    def submit(self, owner: str, work: Callable[[], None]) -> None:
        """Queue work for the next free thread.

        Raise OutOfResources if there is no thread and none can be started.
        """
        with self._changed:
            if self._idle <= len(self._waiting) and self._threads < self._max_threads:
                try:
                    threading.Thread(target=self._run, name="webhooks-broker", daemon=True).start()
                    self._threads += 1
                except RuntimeError as error:
                    if not self._threads:
                        raise OutOfResources from error
            self._waiting.append((owner, work))
            self._changed.notify()

    def close(self) -> None:
        """Let the threads exit when the queue is empty."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _run(self) -> None:
        supervise_connections()  # The project's destinations and key service may use the ORM.
        while task := self._take():
            owner, work = task
            try:
                work()
                refresh_connections()
            except BaseException:  # The thread must survive to run other work.
                logger.exception("Internal error in a thread that sends events to a message broker.")
            finally:
                with self._changed:
                    self._running[owner] -= 1
                    if not self._running[owner]:
                        del self._running[owner]
                    self._changed.notify()  # The owner's queued work may be able to start now.
        connections.close_all()

    def _take(self) -> tuple[str, Callable[[], None]] | None:
        """Wait for work that can start. Return None if this thread is no longer needed."""
        with self._changed:
            self._idle += 1
            try:
                while True:
                    for index, (owner, work) in enumerate(self._waiting):
                        if self._can_start(owner):
                            del self._waiting[index]
                            self._running[owner] += 1
                            return owner, work
                    is_done = self._is_closed and not self._waiting
                    if is_done or (not self._changed.wait(IDLE_EXIT_SECONDS) and not self._waiting):
                        self._threads -= 1
                        return None
            finally:
                self._idle -= 1

    def _can_start(self, owner: str) -> bool:
        free = self._max_threads - self._running.total()
        return self._running[owner] < max(1, free // OWNER_SHARE_DIVISOR)
