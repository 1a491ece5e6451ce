"""The path in one process, without Celery and without a broker: what `webhooks_run` runs."""

import gc
import threading
from collections.abc import Sequence

from ..conf import current
from ..pipeline import publisher
from .background import Background
from .inbound import InboundThreads
from .jobs import JobThread
from .loop import Worker
from .shutdown import drain
from .topics import TopicThreads

LOOK_EVERY = 1.0


class LocalQueue:
    """Hands wakes to this process's own threads."""

    def __init__(self, worker: Worker, background: Sequence[Background]) -> None:
        self._worker = worker
        self._background = background

    def publish(self, task: str) -> None:
        """Call whom the wake is for."""
        if task == publisher.RUN_JOBS:
            for each in self._background:
                each.wake()
        else:
            self._worker.wake()


def run(stop: threading.Event, *, interval: float) -> bool:
    """Fan out, deliver and do jobs until `stop` is set; returns whether all of it has ended in time.

    `interval`: seconds between two looks at the tables, for other processes tell nobody here.
    """
    gc.freeze()  # else requests wait while each full collection walks through all loaded code
    settings, worker = current(), Worker(idle=interval)
    background: list[Background] = [JobThread(every=LOOK_EVERY)]
    if settings.INBOUND_SECRETS:
        background.append(InboundThreads(every=LOOK_EVERY))
    if settings.TOPIC_SOURCES:
        background.append(TopicThreads())
    publisher.install(LocalQueue(worker, background))
    stop.wait()
    return drain(worker, background)
