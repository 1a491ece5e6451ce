"""Run inbound webhook handlers in threads, so that a slow one does not block other work."""

import logging
import math
import threading
import time

from ..db.kept_connections import KeptConnections
from ..inbound.processing import (
    CLAIM_DURATION,
    claim_events,
    extend_claims,
    is_suspect,
    process_event,
    release_claims,
)
from ..inbound.triage import DueEvent, triage_events
from ..models import InboundEvent
from .background import BackgroundThread, hold_per_process

logger = logging.getLogger("webhooks_app.inbound")

# The maximum number of concurrent handlers per process.
MAX_HANDLER_THREADS = 4
# The interval between polls for events that are due for a retry.
POLL_SECONDS = 5.0
# After this time, a handler is considered hung. Its thread cannot be killed.
HANDLER_TIMEOUT_SECONDS = 3_600.0
# A connection that no handler has needed for this long is closed, whatever CONN_MAX_AGE allows.
MAX_IDLE_CONNECTION_SECONDS = 60.0
# The due events are read again after this time, even if some of them are left.
MAX_CANDIDATE_AGE_SECONDS = 1.0


class InboundThreads(BackgroundThread):
    """Claims inbound events, renews the claims, and runs each event's handlers in a separate thread.

    A new thread inherits no language, context variables or thread-local state from an earlier event. Only
    the database connections are passed on.

    After `stop()`, no more events are claimed. Running handlers continue until the process exits.
    """

    name = "inbound"

    def __init__(self, *, interval: float = POLL_SECONDS) -> None:
        # The event and start time of each handler thread.
        self._running: dict[threading.Thread, tuple[InboundEvent, float]] = {}
        self._connections = KeptConnections()
        self._extended_at = -math.inf
        self._candidates: list[DueEvent] = []
        self._triaged_at = -math.inf
        super().__init__(interval=min(interval, CLAIM_DURATION.total_seconds() / 4))

    def _run(self) -> None:
        super()._run()
        self._connections.close_idle(0)

    def _is_busy(self) -> bool:
        return bool(self._running)

    def _poll(self) -> None:
        self._abandon_hung_handlers()
        self._connections.close_idle(MAX_IDLE_CONNECTION_SECONDS)
        running = [event for event, _ in tuple(self._running.values())]
        if running and time.monotonic() - self._extended_at >= self._interval:
            extend_claims(running)
            self._extended_at = time.monotonic()
        free_threads = 0 if self._stopping.is_set() else MAX_HANDLER_THREADS - len(self._running)
        if not free_threads:
            return
        if self._candidates and time.monotonic() - self._triaged_at < MAX_CANDIDATE_AGE_SECONDS:
            claimed = self._claim_next_candidates(free_threads)
        else:
            claimed = self._triage_and_claim(free_threads, skip_suspects=any(map(is_suspect, running)))
        for index, event in enumerate(claimed):
            try:
                self._start(event)
            except Exception:  # The thread limit is reached.
                release_claims(claimed[index:])
                raise

    def _triage_and_claim(self, limit: int, *, skip_suspects: bool) -> list[InboundEvent]:
        triage = triage_events(skip_suspects=skip_suspects)
        claimed = claim_events(limit, triage.candidates) if triage.candidates else []
        keys = {event.pk for event in claimed}
        others = [event for event in triage.candidates if event.pk not in keys and not is_suspect(event)]
        self._candidates = others if len(claimed) == limit else []
        self._triaged_at = time.monotonic()
        if triage.has_more:
            self._wakeup.set()
        return claimed

    def _claim_next_candidates(self, limit: int) -> list[InboundEvent]:
        """Continue with the last triage's events, so that a backlog is not read again for each of them."""
        claimed = claim_events(limit, self._candidates[:limit], records_progress=False)
        del self._candidates[:limit]
        if len(claimed) < limit:  # They have run out, or another worker has taken them.
            self._candidates = []
            self._wakeup.set()
        return claimed

    def _abandon_hung_handlers(self) -> None:
        """Free the slots of hung handlers. Their claims expire, and the events are retried."""
        for thread, (event, since) in tuple(self._running.items()):
            if time.monotonic() - since > HANDLER_TIMEOUT_SECONDS:
                logger.error("A handler for inbound event %s timed out. The event will be retried.", event.pk)
                self._running.pop(thread, None)

    def _start(self, event: InboundEvent) -> None:
        thread = threading.Thread(
            target=self._run_handlers, args=(event,), name="webhooks-handler", daemon=True
        )
        self._running[thread] = event, time.monotonic()
        try:
            thread.start()
        except Exception:
            del self._running[thread]
            raise

    def _run_handlers(self, event: InboundEvent) -> None:
        try:
            with self._connections.use():
                process_event(event)
        except BaseException:  # The claim will expire, and the event will be retried.
            logger.exception("Could not record the result of inbound event %s.", event.pk)
        finally:
            self._running.pop(threading.current_thread(), None)
            self._wakeup.set()


threads = hold_per_process(InboundThreads)
