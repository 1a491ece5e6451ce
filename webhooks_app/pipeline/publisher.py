"""Publish wake-up messages, which notify workers that there is new work.

A message has no payload, because the work is in the database. Workers also poll, so a message may be lost,
duplicated or late. A daemon thread publishes the messages, so a slow or unavailable Celery broker does not
delay the caller. In this module, "broker" always means the Celery broker.
"""

import atexit
import codecs
import logging
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Protocol

from django.conf import settings as django_settings
from django.db import connections, transaction

from ..conf import current
from ..db.reconnect import Outage
from ..runtime.process import PerProcess, is_uwsgi_master
from .notifier import NEW_EVENTS, NotifyQueue

logger = logging.getLogger("webhooks_app.pipeline")

FAN_OUT = "webhooks_app.fan_out"
DELIVER = "webhooks_app.deliver"
TICK = "webhooks_app.tick"
PRUNE = "webhooks_app.prune"
RUN_JOBS = "webhooks_app.run_jobs"
ALERT = "webhooks_app.alert"

# The minimum time between two messages. It is about the time between a busy worker's passes.
MIN_INTERVAL_SECONDS = 0.04
# Redis expires keys with a precision of one millisecond.
_EXPIRY_MARGIN_SECONDS = 0.002
# The lowest reasonable value of Celery's `max_tasks_per_child`. A pool gets up to 25 wake-up messages per
# second, and each message counts as a task.
MIN_TASKS_PER_CHILD = 1_000
EXIT_TIMEOUT_SECONDS = 0.5
# The maximum times for which a fork waits, from the start of the publisher thread's step. Loading Celery
# needs no broker, so its limit only ends a deadlock. A slower message is waiting for the broker.
LOAD_FORK_WAIT_SECONDS = 10.0
PUBLISH_FORK_WAIT_SECONDS = 0.1
# After a failure, the publisher thread retries after RETRY_SECONDS, and then backs off.
RETRY_SECONDS = 1.0
# A wake-up message expires after this time, because workers have polled in the meantime.
MESSAGE_TTL_SECONDS = 60.0
# Without these timeouts, an unresponsive Redis server would block the publisher indefinitely.
_SOCKET_TIMEOUTS = {"socket_connect_timeout": 0.3, "socket_timeout": 0.3}
_REDIS_TIMEOUTS = {**_SOCKET_TIMEOUTS, "retry_on_timeout": False}
# The timeout for each read from and write to RabbitMQ.
AMQP_TIMEOUT_SECONDS = 5.0
_AMQP_TRANSPORTS = ("amqp", "amqps", "pyamqp")
_THREAD_NAME = "webhooks-publisher"


class Queue(Protocol):
    """A backend that passes wake-up messages to the workers.

    A backend with a true `is_synchronous` attribute is called directly instead of from the publisher thread.
    """

    def publish(self, task: str) -> None:
        """Send a wake-up message for `task`. This can raise any exception if the broker is unavailable."""


class CeleryQueue:
    """Publishes to the project's Celery app, over a separate connection with short timeouts.

    Tasks are sent by name, so this module does not import `tasks.py`, which registers them.
    """

    def __init__(self) -> None:
        self._producer: Any = None

    def publish(self, task: str) -> None:
        """Send a message to the task's queue. After a failure, the next call reconnects."""
        from celery import current_app

        settings = current()
        queue = (settings.BULK_QUEUE_NAME if task == RUN_JOBS else None) or settings.QUEUE_NAME
        try:
            if self._producer is None:
                self._producer = current_app.amqp.Producer(_connect(current_app), auto_declare=False)
            if _is_sent_by_another_process(self._producer.connection, f"{task}:{queue}"):
                return
            current_app.send_task(
                task,
                queue=queue,
                expires=MESSAGE_TTL_SECONDS,
                ignore_result=True,
                retry=False,
                producer=self._producer,
            )
        except Exception:
            self.close()
            raise

    def close(self) -> None:
        """Close and discard the connection to the Celery broker."""
        producer, self._producer = self._producer, None
        if producer is not None:
            try:
                producer.connection.close()
            except Exception:  # Each transport raises different errors for a broken connection.
                logger.debug("Could not close the broker connection.", exc_info=True)


def _load_celery() -> None:
    """Import and initialize what the first message needs, without connecting to the broker."""
    codecs.lookup("idna")  # The first connection imports this codec.
    with suppress(Exception):  # Publishing reports the same error.
        from celery import current_app as app

        _ = _create_connection(app).transport, app.amqp.router, app.amqp.send_task_message, app.backend


def _is_sent_by_another_process(connection: Any, key: str) -> bool:
    """Return whether another process takes its turn to publish during this call. Only Redis can tell.

    A turn is a key that expires after the minimum interval. The turn that is found first may have woken the
    worker before the caller's commit, so only the next one counts.
    """
    if connection.transport.driver_type != "redis":
        return False
    client = connection.default_channel.client
    take_turn = partial(client.set, key, "", nx=True, px=round(MIN_INTERVAL_SECONDS * 1000))
    try:
        if take_turn():
            return False
        time.sleep(MIN_INTERVAL_SECONDS + _EXPIRY_MARGIN_SECONDS)
        return not take_turn()
    except connection.channel_errors:  # For example, the server's access rules do not allow this key.
        return False


def _create_connection(app: Any) -> Any:
    options = dict(app.conf.broker_transport_options or {})
    default_connection = app.connection_for_write()
    if default_connection.transport_cls in ("redis", "rediss"):
        options = {**options, **_REDIS_TIMEOUTS}
    elif default_connection.transport_cls == "sentinel":
        # By default, redis-py retries a Sentinel that is down for seconds before it asks the next one.
        sentinel_options = {**_SOCKET_TIMEOUTS, "retry": None, **(options.get("sentinel_kwargs") or {})}
        options = {**options, **_REDIS_TIMEOUTS, "sentinel_kwargs": sentinel_options}
    elif default_connection.transport_cls in _AMQP_TRANSPORTS:
        # Without confirmations, messages would disappear into a silent connection without an error.
        options = {**options, "confirm_publish": True}
    return app.connection_for_write(transport_options=options, connect_timeout=0.5, heartbeat=0)


def _connect(app: Any) -> Any:
    connection = _create_connection(app)
    if connection.transport_cls in _AMQP_TRANSPORTS:
        # py-amqp's `read_timeout` option has no effect on TLS connections, so the socket gets the timeout.
        stream = getattr(connection.connect(), "sock", None)
        if stream is not None:
            stream.settimeout(AMQP_TIMEOUT_SECONDS)
    return connection


def is_eager() -> bool:
    """Return whether Celery runs tasks in the calling process, in which case no broker may exist."""
    if getattr(django_settings, "CELERY_TASK_ALWAYS_EAGER", False):
        return True
    if "celery" not in sys.modules:
        return False
    from celery import current_app

    return bool(current_app.conf.task_always_eager)


def sends_inline() -> bool:
    """Return whether the emitting process sends events itself, which makes a worker optional."""
    queue = current().QUEUE
    return queue == "inline" or (queue == "celery" and is_eager())


def get_max_tasks_per_child() -> int | None:
    """Return the number of tasks after which the project's Celery app replaces a pool process."""
    from celery import current_app

    limit = str(current_app.conf.worker_max_tasks_per_child)
    return int(limit) if limit.isdecimal() else None


def ping(timeout: float) -> None:
    """Connect to the Celery broker within `timeout` seconds, or raise the transport's exception."""
    from celery import current_app

    connection = _create_connection(current_app)
    try:
        connection.ensure_connection(max_retries=1, timeout=timeout, interval_start=0)
    finally:
        connection.close()


def list_missing_retry_settings() -> list[str]:
    """Return the Celery settings that a worker still needs in order to outlast a broker's outage."""
    from celery import current_app

    conf = current_app.conf
    with current_app.connection_for_read() as connection:
        broker_type = connection.transport.driver_type
    if broker_type not in ("redis", "amqp") or not conf.broker_connection_retry:
        return []  # There is no connection to lose, or the project wants its workers to exit.
    missing = [] if conf.broker_connection_max_retries is None else ["broker_connection_max_retries = None"]
    # A Redis server that has become a replica responds with an error that Celery counts as a channel error.
    if broker_type == "redis" and not conf.broker_channel_error_retry:
        missing.append("broker_channel_error_retry = True")
    return missing


def get_scheduled_tasks() -> frozenset[str] | None:
    """Return the task names in the Celery beat schedule, or None if the schedule is in the database."""
    from celery import current_app

    conf = current_app.conf
    if "DatabaseScheduler" in str(conf.beat_scheduler):
        return None
    return frozenset(str(entry.get("task")) for entry in (conf.beat_schedule or {}).values())


def get_time_to_next_run(task: str) -> timedelta | None:
    """Return when beat next runs a task that it has just run, or None if Celery's settings do not say."""
    from celery import current_app
    from celery.schedules import BaseSchedule, maybe_schedule

    entries = [
        entry for entry in (current_app.conf.beat_schedule or {}).values() if entry.get("task") == task
    ]
    schedules = [maybe_schedule(entry.get("schedule"), app=current_app) for entry in entries]
    known = [schedule for schedule in schedules if isinstance(schedule, BaseSchedule)]
    return min((schedule.remaining_estimate(current_app.now()) for schedule in known), default=None)


class PollQueue:
    """Publishes nothing, because `webhooks_run` polls the database."""

    def publish(self, task: str) -> None:
        """Discard the message."""


_QUEUES: dict[str, Callable[[], Queue]] = {"celery": CeleryQueue, "notify": NotifyQueue, "poll": PollQueue}


def register_queue(name: str, factory: Callable[[], Queue]) -> None:
    """Register the backend for a value of the QUEUE setting. `factory` is called on first use."""
    _QUEUES[name] = factory


class Publisher:
    """Publishes wake-up messages from a thread, and merges messages that follow each other closely."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._eager_queue: Queue | None = None
        self._lock = threading.Lock()
        self._waiting: dict[str, None] = {}
        self._wakeup = threading.Event()
        self._idle = threading.Event()
        self._idle.set()
        self._thread: threading.Thread | None = None
        # The thread holds this lock while it uses modules and locks that it shares with the project.
        self._fork_lock = threading.RLock()
        self._fork_deadline = 0.0

    def wake(self, task: str, alias: str | None = None) -> None:
        """Queue a wake-up message for work in the database `alias`, which defaults to the app's.

        The call never waits for the broker, whose errors are logged instead of raised. If the publisher
        thread cannot run, the workers find the work when they poll.
        """
        is_for_events = task == NEW_EVENTS
        task = FAN_OUT if is_for_events else task
        if isinstance(self._queue, NotifyQueue):
            self._queue.publish(task, alias, is_for_events=is_for_events)
            return
        if getattr(self._queue, "is_synchronous", False):
            self._queue.publish(task)
            return
        # This is checked on every call, because test suites change the setting at run time.
        if isinstance(self._queue, CeleryQueue) and is_eager():
            self.run_eagerly(task)
            return
        if self._thread is None and is_uwsgi_master():
            return
        with self._lock:
            self._waiting[task] = None
            self._idle.clear()
            if self._thread is None:
                self._start_thread()
        self._wakeup.set()

    def run_eagerly(self, task: str) -> None:
        """Do the task's work in the calling thread. As with a worker, an error does not reach the caller."""
        try:
            with self._lock:
                if self._eager_queue is None:
                    self._eager_queue = _QUEUES["inline"]()
            self._eager_queue.publish(task)
        except Exception:
            logger.exception("Could not run %s eagerly. Its work remains pending.", task)

    def flush(self, seconds: float) -> bool:
        """Wait up to `seconds` for the queued messages, and return whether all were published."""
        return self._idle.wait(seconds)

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
        if isinstance(self._queue, CeleryQueue):
            with self._fork_lock:
                self._fork_deadline = time.monotonic() + LOAD_FORK_WAIT_SECONDS
                _load_celery()
        while True:
            self._wakeup.wait()
            self._wakeup.clear()
            with self._fork_lock:
                self._fork_deadline = time.monotonic() + PUBLISH_FORK_WAIT_SECONDS
                is_published = self._publish()
            if is_published:
                outage.record_success()
            else:
                time.sleep(outage.record_failure())
                self._wakeup.set()
            time.sleep(MIN_INTERVAL_SECONDS)

    def _publish(self) -> bool:
        with self._lock:
            tasks, self._waiting = self._waiting, {}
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


_publisher = PerProcess(lambda: Publisher(_QUEUES[current().QUEUE]()))


def publisher() -> Publisher:
    """Return the process's publisher."""
    return _publisher.get()


def install(queue: Queue) -> None:
    """Send this process's wake-up messages to `queue`, regardless of the QUEUE setting."""
    _publisher.present = Publisher(queue)


def reset() -> None:
    """Discard the publisher when a test changes the queue."""
    _publisher.present = None


def wake(task: str = FAN_OUT, alias: str | None = None) -> None:
    """Notify the workers of new events or due deliveries, or of new jobs if `task` is RUN_JOBS."""
    publisher().wake(task, alias)


def wake_on_commit(alias: str, task: str = FAN_OUT) -> None:
    """Call `wake()` when the transaction on `alias` commits, or immediately outside a transaction."""
    transaction.on_commit(lambda: wake(task, alias), using=alias, robust=True)


def wake_for_events_on_commit(alias: str) -> None:
    """Like `wake_on_commit()`, for new events. The events of a transaction share one notification."""
    if current().QUEUE != "notify":
        wake_on_commit(alias)
        return
    connection: Any = connections[alias]
    connection.webhooks_has_new_events = True

    # Each call registers a callback, because a rollback to a savepoint can discard the earlier ones.
    def wake_once() -> None:
        if connection.webhooks_has_new_events:
            connection.webhooks_has_new_events = False
            wake(NEW_EVENTS, alias)

    transaction.on_commit(wake_once, using=alias, robust=True)


def _flush_at_exit() -> None:
    if _publisher.present is not None:
        _publisher.present.flush(EXIT_TIMEOUT_SECONDS)


atexit.register(_flush_at_exit)
_publisher.call_around_forks(Publisher.pause, Publisher.resume)
