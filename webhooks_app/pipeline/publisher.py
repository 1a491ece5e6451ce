"""Wakes: whoever has made work says so and goes on; a daemon thread of the process tells the workers.

A wake says that there is work, never where: the tables know. It may be lost, doubled or late, for workers
also look by themselves. A caller never talks to the broker, so one that is down, slow or frozen costs it
nothing.
"""

import atexit
import logging
import os
import sys
import threading
import time
from typing import Any, Protocol

from django.conf import settings as django_settings
from django.db import transaction

from ..conf import current

logger = logging.getLogger("webhooks_app.pipeline")

FAN_OUT = "webhooks_app.fan_out"
DELIVER = "webhooks_app.deliver"
TICK = "webhooks_app.tick"
PRUNE = "webhooks_app.prune"
RUN_JOBS = "webhooks_app.run_jobs"
ALERT = "webhooks_app.alert"

# Seconds. The shortest time between two wakes: a worker that was woken looks on for longer.
GAP = 0.05
# Each emitting process sends up to 20 wake-up messages per second, and each message counts as a task.
MIN_TASKS_PER_CHILD = 1_000
EXIT_PATIENCE = 0.5
# After a failure: before the next try, and without threads for how long the broker is left alone.
BACKOFF, SILENCE = 1.0, 5.0
# A wake that nobody read for this long says nothing new.
EXPIRES = 60.0
# Redis only: without these a frozen server would hold the publisher for ever.
_REDIS_TIMEOUTS = {"socket_connect_timeout": 0.3, "socket_timeout": 0.3, "retry_on_timeout": False}


class Queue(Protocol):
    """Takes wakes to the workers."""

    def publish(self, task: str) -> None:
        """Send the wake that this task stands for; may raise anything when the broker is away."""


class CeleryQueue:
    """Messages for the host's Celery app, over a connection of its own with short time-outs.

    Tasks are sent by name, so nothing here imports them; `tasks.py` registers the same names.
    """

    def __init__(self) -> None:
        self._producer: Any = None

    def publish(self, task: str) -> None:
        """Send a message to the queue whose workers it is for; after a failure the next one dials anew."""
        from celery import current_app

        settings = current()
        bulk = settings.BULK_QUEUE_NAME if task == RUN_JOBS else None
        try:
            if self._producer is None:
                self._producer = current_app.amqp.Producer(_connection(current_app), auto_declare=False)
            current_app.send_task(
                task,
                queue=bulk or settings.QUEUE_NAME,
                expires=EXPIRES,
                ignore_result=True,
                retry=False,
                producer=self._producer,
            )
        except Exception:
            self.close()
            raise

    def close(self) -> None:
        """Forget the connection."""
        producer, self._producer = self._producer, None
        if producer is not None:
            try:
                producer.connection.close()
            except Exception:  # closing a broken connection fails in as many ways as there are transports
                logger.debug("closing the broker connection failed", exc_info=True)


def _connection(app: Any) -> Any:
    options = dict(app.conf.broker_transport_options or {})
    probe = app.connection_for_write()
    if probe.transport_cls in ("redis", "rediss"):
        options = {**options, **_REDIS_TIMEOUTS}
    return app.connection_for_write(transport_options=options, connect_timeout=0.5, heartbeat=0)


def is_eager() -> bool:
    """Return whether Celery runs tasks in the calling process, in which case no broker may exist."""
    if getattr(django_settings, "CELERY_TASK_ALWAYS_EAGER", False):
        return True
    if "celery" not in sys.modules:
        return False
    from celery import current_app

    return bool(current_app.conf.task_always_eager)


def get_max_tasks_per_child() -> int | None:
    """Return the number of tasks after which the project's Celery app replaces a pool process."""
    from celery import current_app

    limit = str(current_app.conf.worker_max_tasks_per_child)
    return int(limit) if limit.isdecimal() else None


def ping(timeout: float) -> None:
    """Reach the broker within `timeout` seconds.

    Raises:
        Exception: whatever the transport raises when it is not there.
    """
    from celery import current_app

    connection = _connection(current_app)
    try:
        connection.ensure_connection(max_retries=1, timeout=timeout, interval_start=0)
    finally:
        connection.close()


def scheduled_tasks() -> frozenset[str] | None:
    """Return the tasks that the host's Celery app runs periodically; None when a table holds its schedule."""
    from celery import current_app

    conf = current_app.conf
    if "DatabaseScheduler" in str(conf.beat_scheduler):
        return None
    return frozenset(str(entry.get("task")) for entry in (conf.beat_schedule or {}).values())


class InlineQueue:
    """Does the work immediately in the calling thread, for development and tests."""

    def __init__(self) -> None:
        self._waiting: dict[str, None] = {}
        self._busy = threading.RLock()
        self._is_running = False

    def publish(self, task: str) -> None:
        """Do what the wake asks for, and what follows from it, until nothing is left."""
        from ..worker import inline

        with self._busy:
            self._waiting[task] = None
            if self._is_running:
                return
            self._is_running = True
            try:
                while self._waiting:
                    first = next(iter(self._waiting))
                    del self._waiting[first]
                    inline.run_jobs() if first == RUN_JOBS else inline.run()
            finally:
                self._is_running = False


class PollQueue:
    """Publishes nothing: `webhooks_run` looks at the tables itself."""

    def publish(self, task: str) -> None:
        """Drop the wake."""


_QUEUES: dict[str, type[Queue]] = {"celery": CeleryQueue, "inline": InlineQueue, "poll": PollQueue}


class Publisher:
    """Collects wakes and publishes them from a thread of its own: at once, then at most every 50 ms."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._eager_queue = InlineQueue()
        self._lock = threading.Lock()
        self._waiting: dict[str, None] = {}
        self._called = threading.Event()
        self._idle = threading.Event()
        self._idle.set()
        self._thread: threading.Thread | None = None
        self._silent_until = 0.0

    def wake(self, task: str) -> None:
        """Take a wake; never raises, never waits for the broker where threads work."""
        if isinstance(self._queue, InlineQueue):
            self._queue.publish(task)
            return
        # This is checked on every call, because test suites change the setting at run time.
        if isinstance(self._queue, CeleryQueue) and is_eager():
            self.run_eagerly(task)
            return
        with self._lock:
            self._waiting[task] = None
            self._idle.clear()
        if self._has_thread():
            self._called.set()
        elif time.monotonic() >= self._silent_until and not self._publish():
            self._silent_until = time.monotonic() + SILENCE

    def run_eagerly(self, task: str) -> None:
        """Do the task's work in the calling thread. As with a worker, an error does not reach the caller."""
        try:
            self._eager_queue.publish(task)
        except Exception:
            logger.exception("Could not run %s eagerly. Its work remains pending.", task)

    def flush(self, seconds: float) -> bool:
        """Wait until everything so far is published, at most `seconds`."""
        return self._idle.wait(seconds)

    def _has_thread(self) -> bool:
        if self._thread is None and threads_work():
            with self._lock:
                if self._thread is None:
                    thread = threading.Thread(target=self._run, name="webhooks-publisher", daemon=True)
                    try:
                        thread.start()
                    except RuntimeError:  # the system has no more threads, or the interpreter is ending
                        return False
                    self._thread = thread
        return self._thread is not None

    def _run(self) -> None:
        while True:
            self._called.wait()
            self._called.clear()
            if not self._publish():
                time.sleep(BACKOFF)
                self._called.set()
            time.sleep(GAP)

    def _publish(self) -> bool:
        with self._lock:
            tasks, self._waiting = self._waiting, {}
        try:
            for task in tasks:
                self._queue.publish(task)
        except Exception as error:  # any transport may raise anything; the rows are still there
            logger.warning("the broker took no wake (%s); workers will find the work", type(error).__name__)
            with self._lock:
                self._waiting = {**tasks, **self._waiting}
            return False
        with self._lock:
            if not self._waiting:
                self._idle.set()
        return True


def threads_work() -> bool:
    """Whether a background thread would run here; under uWSGI only with --enable-threads."""
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is None or bool(getattr(uwsgi, "opt", {}).get("enable-threads"))


_publisher: Publisher | None = None
_making = threading.Lock()


def publisher() -> Publisher:
    """Return the process's publisher."""
    global _publisher
    if _publisher is None:
        with _making:
            if _publisher is None:
                _publisher = Publisher(_QUEUES[current().QUEUE]())
    return _publisher


def install(queue: Queue) -> None:
    """Make this process's wakes go to `queue`, whatever the setting QUEUE says."""
    global _publisher
    _publisher = Publisher(queue)


def reset() -> None:
    """Forget the publisher: after a fork its thread is gone, and tests change the queue."""
    global _publisher, _making
    _publisher, _making = None, threading.Lock()


def wake(task: str = FAN_OUT) -> None:
    """Tell the workers soon that there is something to fan out or to send; RUN_JOBS: that there are jobs."""
    publisher().wake(task)


def wake_on_commit(alias: str, task: str = FAN_OUT) -> None:
    """Tell them when the transaction on `alias` commits; at once when there is none."""
    transaction.on_commit(lambda: wake(task), using=alias, robust=True)


def _flush_at_exit() -> None:
    if _publisher is not None:
        _publisher.flush(EXIT_PATIENCE)


atexit.register(_flush_at_exit)
os.register_at_fork(after_in_child=reset)
