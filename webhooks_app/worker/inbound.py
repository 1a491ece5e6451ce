"""A process's threads for the host's handlers: a slow one holds up neither sending nor all of the others."""

import logging
import threading
import time

from django.db import connections

from ..conf import current
from ..db.drivers import bypass_pools
from ..inbound.processing import CLAIM, claim, keep, process
from ..models import InboundEvent
from .background import Background, OfProcess

logger = logging.getLogger("webhooks_app.inbound")

# Handlers that run at once in a process.
PLACES = 4
# Seconds between two looks for events that are due again.
EVERY = 5.0
# Seconds after which a handler counts as hung. Nobody can end its thread.
LONGEST = 3_600.0


class InboundThreads(Background):
    """One thread claims events and keeps the claims; up to PLACES others each call one event's handlers.

    Once it is stopped, it claims nothing more; handlers that are running go on for as long as the process.
    """

    name = "inbound"

    def __init__(self, *, every: float = EVERY) -> None:
        # By the thread that calls their handlers: events, and since when.
        self._running: dict[threading.Thread, tuple[InboundEvent, float]] = {}
        super().__init__(every=min(every, CLAIM.total_seconds() / 4))

    def _is_busy(self) -> bool:
        return bool(self._running)

    def _look(self) -> None:
        alias = current().DATABASE
        self._leave_hung()
        if running := [event for event, _ in tuple(self._running.values())]:
            keep(alias, running)
        free = 0 if self._stopping.is_set() else PLACES - len(self._running)
        for event in claim(alias, free) if free else ():
            self._start(event)

    def _leave_hung(self) -> None:
        """Give the places of hung handlers to others; their claims lapse, and the events come again."""
        for thread, (event, since) in tuple(self._running.items()):
            if time.monotonic() - since > LONGEST:
                logger.error("a handler of inbound event %s hangs; the event is handled again", event.pk)
                self._running.pop(thread, None)

    def _start(self, event: InboundEvent) -> None:
        thread = threading.Thread(target=self._call, args=(event,), name="webhooks-handler", daemon=True)
        self._running[thread] = event, time.monotonic()
        try:
            thread.start()
        except Exception:  # there are too many threads: the claim lapses
            del self._running[thread]
            raise

    def _call(self, event: InboundEvent) -> None:
        try:
            bypass_pools()
            process(current().DATABASE, event)
        except BaseException:  # the claim lapses, and the event is handled again
            logger.exception("what became of inbound event %s could not be noted", event.pk)
        finally:
            connections.close_all()
            self._running.pop(threading.current_thread(), None)
            self._called.set()


threads = OfProcess(InboundThreads)
