"""Graceful shutdown of a worker process, under Celery or `webhooks_run`."""

import logging
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from .. import conf
from ..pipeline.lease.claim import LEASE_MARGIN
from .background import BackgroundThread
from .inbound import InboundThreads
from .loop import Worker
from .pool import PoolState
from .services import Service, list_started_threads

logger = logging.getLogger("webhooks_app.pipeline")

# Short request timeouts must not reduce the time that callbacks and handlers get.
MIN_DRAIN_SECONDS = 65.0
# A pool process that Celery replaces waits this long for its inbound handlers. It occupies its place in the
# pool meanwhile, so it must not wait for a hung one.
MAX_REPLACEMENT_SECONDS = 600.0


def get_drain_seconds() -> float:
    """Return how long a shutdown may wait: the longest allowed request timeout, plus time to record it."""
    timeouts = [policy.total_timeout for policy in conf.policies().values()]
    longest = max(conf.current().POLICY_BOUNDS.max_total_timeout, *timeouts)
    return max(MIN_DRAIN_SECONDS, longest + LEASE_MARGIN.total_seconds())


@contextmanager
def ignore_sigterm(pool: PoolState) -> Iterator[None]:
    """Keep SIGTERM from ending a pool process that is already exiting, unless the shutdown is cold.

    Some platforms signal every process, and do so repeatedly. Celery's time limits are not affected, because
    they follow SIGTERM with SIGKILL.
    """
    previous_handler = signal.getsignal(signal.SIGTERM)
    if previous_handler is None or threading.current_thread() is not threading.main_thread():
        yield  # Python cannot restore or set the handler.
        return

    def handle_sigterm(*_: object) -> None:
        if pool.is_terminating:
            signal.signal(signal.SIGTERM, previous_handler)
            signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGTERM, handle_sigterm)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous_handler)


def drain(services: Sequence[Service], *, is_replaced: Callable[[], bool] = lambda: False) -> bool:
    """Stop the threads, wait for the work that they have started, and return whether all of it finished.

    Args:
        is_replaced: Returns whether only this process exits, while its worker keeps running. No supervisor is
            then waiting, and each retry of an interrupted handler would meet another replacement.
    """
    threads = list_started_threads(services)
    if not threads:
        return True
    worker = next((thread for thread in threads if isinstance(thread, Worker)), None)
    background = [thread for thread in threads if isinstance(thread, BackgroundThread)]
    seconds = get_drain_seconds()
    deadline = time.monotonic() + seconds
    replacement_deadline = time.monotonic() + MAX_REPLACEMENT_SECONDS
    for thread in background:
        thread.stop()
    finished = worker is None or worker.drain(seconds)
    if not finished:
        logger.error(
            "Requests or on_event calls did not finish within %.0f s. Unrecorded requests are sent again.",
            seconds,
        )
    for thread in background:
        if isinstance(thread, InboundThreads):
            while is_replaced() and time.monotonic() < replacement_deadline and not thread.join(1.0):
                deadline = max(deadline, min(time.monotonic() + seconds, replacement_deadline))
        if not thread.join(max(0.0, deadline - time.monotonic())):
            logger.error(
                "The %s thread did not finish in time. Another worker will resume its work.", thread.name
            )
            finished = False
    return finished
