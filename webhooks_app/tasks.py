"""Celery tasks. Most only wake this process's worker; none retries, as the schedule is in the database."""

import gc
import logging
import time
from typing import Any

from billiard import current_process  # type: ignore[import-untyped]
from celery import current_app, shared_task, signals
from django.core.checks import run_checks

from . import conf
from .pipeline.publisher import ALERT, DELIVER, FAN_OUT, PRUNE, RUN_JOBS, TICK
from .worker import inbound, jobs, topics
from .worker.loop import shut_down, worker

logger = logging.getLogger("webhooks_app.pipeline")

# The longest request an operator may allow, and time to record it.
DRAIN_SECONDS = 65.0
PRUNE_SECONDS = 60.0
GREEN_POOLS = ("gevent", "eventlet")


@shared_task(name=FAN_OUT, ignore_result=True, acks_late=False)
def wake_worker() -> None:
    """Wake this process's worker, which looks for work."""
    worker().wake()
    read_topics()


@shared_task(name=DELIVER, ignore_result=True, acks_late=False)
def deliver(*_: Any) -> None:
    """Wake the worker, for messages that an earlier version queued."""
    wake_worker()


@shared_task(name=TICK, ignore_result=True, acks_late=False)
def tick() -> None:
    """Wake the worker; beat runs this every few seconds."""
    wake_worker()


@shared_task(name=PRUNE, ignore_result=True, acks_late=False)
def prune() -> None:
    """Remove what is older than the retention, for at most a minute; the next run goes on."""
    from .actions.retention.prune import prune as remove_old

    remove_old(max_seconds=PRUNE_SECONDS)


@shared_task(name=ALERT, ignore_result=True, acks_late=False)
def alert() -> None:
    """Tell the operators what is new; the worker's thread goes on meanwhile."""
    from .ops.alerts import tell_people

    tell_people()


@shared_task(name=RUN_JOBS, ignore_result=True, acks_late=False)
def run_jobs(*_: Any) -> None:
    """Have the process's threads for jobs, and for webhooks of providers, look for some."""
    jobs.thread.get().wake()
    if conf.current().INBOUND_SECRETS:
        inbound.threads.get().wake()


def read_topics() -> None:
    """Have the process's threads for topics begin, where there are topics."""
    if conf.current().TOPIC_SOURCES:
        topics.threads.get()


@signals.worker_process_init.connect(dispatch_uid="webhooks_app.begin")
def begin(**_: Any) -> None:
    """Start the worker of a new process: while there is little to do, messages all go to the same one."""
    if conf.current().QUEUE_NAME in current_app.amqp.queues.consume_from:
        gc.freeze()  # else requests wait while each full collection walks through all loaded code
        worker(getattr(current_process(), "index", None))
        read_topics()


@signals.worker_process_shutdown.connect(dispatch_uid="webhooks_app.drain")
@signals.worker_shutdown.connect(dispatch_uid="webhooks_app.drain")
def drain(**_: Any) -> None:
    """At a warm shutdown: lease nothing more, give back what was not sent, record what is open."""
    until = time.monotonic() + DRAIN_SECONDS
    found = jobs.thread.present, inbound.threads.present, topics.threads.present
    background = [each for each in found if each is not None]
    for each in background:
        each.stop()
    if not shut_down(DRAIN_SECONDS):
        logger.error("some requests were not recorded in time; they are sent again")
    for each in background:
        if not each.join(max(0.0, until - time.monotonic())):
            logger.error("the %s did not end in time; another worker goes on", each.name)


@signals.worker_init.connect(dispatch_uid="webhooks_app.start")
def refuse_to_start(sender: Any, **_: Any) -> None:
    """End a worker that could not serve the webhook queue; workers of other queues are not our business.

    Raises:
        SystemExit: a system check found an error, or the pool has green threads: one slow database call
            would hold up all of them.
    """
    settings = conf.load()[0]
    ours = {settings.QUEUE_NAME, settings.BULK_QUEUE_NAME}
    if ours.isdisjoint(sender.app.amqp.queues.consume_from):
        return
    errors = [each for each in run_checks(tags=["webhooks"]) if each.is_serious()]
    if errors:
        raise SystemExit("\n".join(f"{each.id}: {each.msg}\n\t{each.hint}" for each in errors))
    pool = sender.pool_cls if isinstance(sender.pool_cls, str) else sender.pool_cls.__module__
    if any(name in pool for name in GREEN_POOLS):
        raise SystemExit(
            f"webhooks_app: a {pool} pool cannot send webhooks. Serve the queue {conf.current().QUEUE_NAME} "
            "with a prefork, threads or solo worker, and keep it out of this worker's -Q."
        )
