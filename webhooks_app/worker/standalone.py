"""Run the delivery pipeline in one process, without Celery. `webhooks_run` uses this module."""

import gc
import threading
from collections.abc import Sequence
from datetime import timedelta

from ..beat import PRUNE_INTERVAL_SECONDS
from ..conf import current
from ..pipeline import publisher
from .background import BackgroundThread
from .inbound import InboundThreads
from .jobs import JobThread
from .loop import Worker
from .pruning import PruningThread
from .shutdown import drain
from .topics import TopicThreads

POLL_SECONDS = 1.0


class LocalQueue:
    """Passes wake-ups to the threads of this process."""

    def __init__(self, worker: Worker, background: Sequence[BackgroundThread]) -> None:
        self._worker = worker
        self._background = background

    def publish(self, task: str) -> None:
        """Wake the threads that handle `task`."""
        if task == publisher.RUN_JOBS:
            for thread in self._background:
                thread.wake()
        else:
            self._worker.wake()


def run(stop: threading.Event, *, interval: float) -> bool:
    """Deliver events, run jobs and prune until `stop` is set.

    Return whether all work finished during the shutdown.

    `interval` is the number of seconds between polls. Other processes cannot wake this one.
    """
    gc.freeze()  # Otherwise requests wait while each full collection traverses all loaded code.
    settings, worker = current(), Worker(idle=interval)
    background: list[BackgroundThread] = [JobThread(interval=POLL_SECONDS)]
    if settings.INBOUND_SECRETS:
        background.append(InboundThreads(interval=POLL_SECONDS))
    if settings.TOPIC_SOURCES:
        background.append(TopicThreads())
    publisher.install(LocalQueue(worker, background))
    pruning = PruningThread(schedule=timedelta(seconds=PRUNE_INTERVAL_SECONDS))
    stop.wait()
    return drain(worker, [*background, pruning])
