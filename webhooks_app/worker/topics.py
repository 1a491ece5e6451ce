"""A process's threads for topics: each reads one at a time, and none holds up sending."""

import logging
import threading
import time

from django.db import connections

from ..conf import current
from ..db.drivers import bypass_pools
from ..models import TopicSubscription
from ..topics.claims import claim, is_any_free
from ..topics.reading import read_topic
from .background import Background, OfProcess

logger = logging.getLogger("webhooks_app.topics")

# Topics that a process reads at once.
PLACES = 8
# Seconds that a topic keeps its place while others wait for one.
TURN = 10.0
# Seconds between two looks for topics that nobody reads.
EVERY = 1.0


class TopicThreads(Background):
    """One thread looks for topics that nobody reads; each of up to PLACES others reads one.

    If there are more topics, they take turns. Once it is stopped, each ends after the batch at hand.
    """

    name = "topics"

    def __init__(self, *, every: float = EVERY) -> None:
        self._readers: set[threading.Thread] = set()
        self._others_wait = False
        super().__init__(every=every)

    def _is_busy(self) -> bool:
        return bool(self._readers)

    def _look(self) -> None:
        alias = current().DATABASE
        while self._has_place() and (subscription := claim(alias)):
            name = f"webhooks-topic-{subscription.pk}"
            reader = threading.Thread(target=self._read, args=[subscription], name=name, daemon=True)
            self._readers.add(reader)
            try:
                reader.start()
            except Exception:  # there are too many threads: the claim lapses
                self._readers.discard(reader)
                raise
        self._others_wait = len(self._readers) >= PLACES and is_any_free(alias)

    def _has_place(self) -> bool:
        return len(self._readers) < PLACES and not self._stopping.is_set()

    def _read(self, subscription: TopicSubscription) -> None:
        until = time.monotonic() + TURN
        try:
            bypass_pools()
            read_topic(
                current().DATABASE,
                subscription,
                stopping=self._stopping.is_set,
                rest=self._stopping.wait,
                is_over=lambda: self._others_wait and time.monotonic() > until,
            )
        except Exception:  # the claim lapses, and the topic is read again
            logger.exception("reading subscription %s failed", subscription)
        finally:
            connections.close_all()
            self._readers.discard(threading.current_thread())
            self._called.set()


threads = OfProcess(TopicThreads)
