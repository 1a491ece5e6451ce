"""Read topic subscriptions in separate threads, so that they cannot delay deliveries."""

import logging
import threading
import time
from functools import cache

from django.db import connections

from ..conf import current
from ..db.deadlines import supervise_connections
from ..models import TopicSubscription
from ..runtime.instrumentation import instrumentation
from ..topics.claims import claim_subscription, has_claimable_subscription
from ..topics.reading import read_topic
from .background import BackgroundThread, hold_per_process

logger = logging.getLogger("webhooks_app.topics")

# The maximum number of topics that a process reads concurrently.
MAX_READER_THREADS = 8
# How long a topic keeps its thread while other topics are waiting.
TIME_SLICE_SECONDS = 10.0
# The interval between polls for unclaimed topics.
POLL_SECONDS = 1.0


class TopicThreads(BackgroundThread):
    """Claims topic subscriptions and reads each in a separate thread.

    If there are more topics than threads, they are read round-robin. After `stop()`, each thread exits when
    it has finished its current batch.
    """

    name = "topics"

    def __init__(self, *, interval: float = POLL_SECONDS) -> None:
        self._readers: set[threading.Thread] = set()
        self._has_waiting_topics = False
        super().__init__(interval=interval)

    def _is_busy(self) -> bool:
        return bool(self._readers)

    def _poll(self) -> None:
        while self._has_capacity() and (subscription := claim_subscription(current().DATABASE)):
            name = f"webhooks-topic-{subscription.pk}"
            reader = threading.Thread(target=self._read, args=[subscription], name=name, daemon=True)
            self._readers.add(reader)
            try:
                reader.start()
            except Exception:  # The thread limit is reached. The claim will expire.
                self._readers.discard(reader)
                raise
        self._has_waiting_topics = len(self._readers) >= MAX_READER_THREADS and has_claimable_subscription()

    def _has_capacity(self) -> bool:
        return len(self._readers) < MAX_READER_THREADS and not self._stopping.is_set()

    @instrumentation(is_enabled=False)
    def _read(self, subscription: TopicSubscription) -> None:
        # The slice starts after the first read, so that a slow connection cannot use it up.
        get_deadline = cache(lambda: time.monotonic() + TIME_SLICE_SECONDS)
        try:
            supervise_connections()
            read_topic(
                current().DATABASE,
                subscription,
                stopping=self._stopping.is_set,
                sleep=self._stopping.wait,
                is_time_up=lambda: get_deadline() < time.monotonic() and self._has_waiting_topics,
            )
        except Exception:  # The claim will expire, and the topic will be read again.
            logger.exception("Could not read topic subscription %s. It will be retried.", subscription)
        finally:
            connections.close_all()
            self._readers.discard(threading.current_thread())
            self._wakeup.set()


threads = hold_per_process(TopicThreads)
