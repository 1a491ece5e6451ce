"""The wake-up messages, and the thread that publishes them so that a slow broker does not delay the caller.

A message is only the name of a task. In this module, "broker" always means the Celery broker.

However many processes emit, a Celery pool runs at most 25 wake-ups of each kind per second. With Redis as the
broker, the surplus is not sent. With other brokers, the worker discards it without task signals. A transport
without an event loop, such as `filesystem://`, runs every wake-up.
"""

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

from ..db.reconnect import Outage
from ..runtime.process import is_uwsgi_master

logger = logging.getLogger("webhooks_app.pipeline")

FAN_OUT = "webhooks_app.fan_out"
TICK = "webhooks_app.tick"
PRUNE = "webhooks_app.prune"
RUN_JOBS = "webhooks_app.run_jobs"
ALERT = "webhooks_app.alert"

# The minimum time between two messages. It is about the time between a busy worker's passes.
MIN_INTERVAL_SECONDS = 0.04
# The maximum times for which a fork waits, from the start of the publisher thread's step. Loading Celery
# needs no broker, so its limit only ends a deadlock. A slower message is waiting for the broker.
LOAD_FORK_WAIT_SECONDS = 10.0
PUBLISH_FORK_WAIT_SECONDS = 0.1
# After a failure, the publisher thread retries after RETRY_SECONDS, and then backs off.
RETRY_SECONDS = 1.0
_THREAD_NAME = "webhooks-publisher"


class Queue(Protocol):
    """A backend that passes wake-up messages to the workers.

    A backend with a true `is_synchronous` attribute is called directly instead of from the publisher thread.
    """

    def publish(self, task: str) -> None:
        """Send a wake-up message for `task`. This can raise any exception if the broker is unavailable."""


class PublisherThread:
    """Publishes wake-up messages, and merges those that follow each other closely.

    Args:
        load: imports what the queue needs. The thread calls it once, and a fork waits for it.
    """

    def __init__(self, queue: Queue, load: Callable[[], None] | None = None) -> None:
        self._queue = queue
        self._load = load
        self._lock = threading.Lock()
        self._waiting: dict[str, None] = {}
        self._wakeup = threading.Event()
        self._idle = threading.Event()
        self._idle.set()
        self._thread: threading.Thread | None = None
        self._is_stopping = False
        # The thread holds this lock while it uses modules and locks that it shares with the project.
        self._fork_lock = threading.RLock()
        self._fork_deadline = 0.0

    def add(self, task: str) -> None:
        """Queue a message. If the thread cannot run, the workers find the work when they poll."""
        if self._thread is None and is_uwsgi_master():
            return
        with self._lock:
            self._waiting[task] = None
            self._idle.clear()
            if self._thread is None:
                self._start_thread()
        self._wakeup.set()

    def flush(self, seconds: float) -> bool:
        """Wait up to `seconds` for the queued messages, and return whether all were published."""
        return self._idle.wait(seconds)

    def stop(self) -> None:
        """Let the thread end after one more attempt to publish the queued messages."""
        self._is_stopping = True
        self._wakeup.set()

    def pause(self) -> None:
        """Let the thread finish its step, so that a child inherits no held lock or half-imported module."""
        while not self._fork_lock.acquire(timeout=0.01):
            if time.monotonic() > self._fork_deadline:
                return

    def resume(self) -> None:
        """Let the thread continue after a fork."""
        with suppress(RuntimeError):  # `pause()` did not get the lock.
            self._fork_lock.release()

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._run, name=_THREAD_NAME, daemon=True)
        try:
            thread.start()
        except RuntimeError:  # The thread limit is reached or the interpreter is exiting.
            return
        self._thread = thread

    def _run(self) -> None:
        outage = Outage(min_delay=RETRY_SECONDS)
        if self._load is not None:
            with self._fork_lock:
                self._fork_deadline = time.monotonic() + LOAD_FORK_WAIT_SECONDS
                self._load()
        while True:
            self._wakeup.wait()
            self._wakeup.clear()
            is_last_attempt = self._is_stopping
            with self._fork_lock:
                self._fork_deadline = time.monotonic() + PUBLISH_FORK_WAIT_SECONDS
                is_published = self._publish()
            if is_last_attempt:
                return
            if is_published:
                outage.record_success()
            else:
                time.sleep(outage.record_failure())
                self._wakeup.set()
            time.sleep(MIN_INTERVAL_SECONDS)

    def _publish(self) -> bool:
        with self._lock:
            tasks = self._waiting
            self._waiting = {}
        try:
            for task in tasks:
                self._queue.publish(task)
        except Exception as error:  # A transport can raise anything. The work remains in the database.
            logger.warning(
                "Could not publish a wake-up message to the Celery broker (%s). "
                "Workers will find pending work when they next poll the database.",
                type(error).__name__,
            )
            with self._lock:
                self._waiting = {**tasks, **self._waiting}
            return False
        with self._lock:
            if not self._waiting:
                self._idle.set()
        return True
