"""Run the handlers of inbound events, and share the threads fairly among providers and tenants."""

import logging
import math
import time
from collections.abc import Iterator

from ..core.handler_threads import choose_next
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
from .background import hold_per_process
from .callbacks import CallbackThreads

# The interval between polls for events that are due for a retry.
POLL_SECONDS = 5.0
# The due events are read again after this time, even if some of them are left. Another account's event thus
# waits no longer than this behind a backlog.
MAX_CANDIDATE_AGE_SECONDS = 0.25


class InboundThreads(CallbackThreads[InboundEvent]):
    """Runs each event's handlers in a separate thread. After `stop()`, no more events are claimed."""

    name = "inbound"
    logger = logging.getLogger("webhooks_app.inbound")
    thread_name = "webhooks-handler"
    idle_connection_seconds = 60.0

    def __init__(self, *, interval: float = POLL_SECONDS) -> None:
        self._poll_seconds = min(interval, CLAIM_DURATION.total_seconds() / 4)
        # The events that the last triage has found, so that a backlog is not read again for each of them.
        self._candidates: list[DueEvent] = []
        self._triaged_at = -math.inf
        # The tenant of each provider whose event has started last. The next tenant has the next turn.
        self._last_tenants: dict[str, str] = {}
        super().__init__(KeptConnections(), interval=self._poll_seconds)

    def _claim(self) -> Iterator[InboundEvent]:
        self._interval = self._poll_seconds
        if self._stopping.is_set():
            return
        is_new = not self._candidates or time.monotonic() - self._triaged_at >= MAX_CANDIDATE_AGE_SECONDS
        if is_new:
            self._triage()
        records_progress = is_new
        while candidate := self._take_candidate():
            claimed = claim_events(1, [candidate], records_progress=records_progress)
            if claimed:
                records_progress = False
                self._last_tenants[candidate.provider] = candidate.tenant_id
                yield from claimed
            elif not is_new:  # Another worker has taken it, and probably the next ones too.
                self._candidates = []
        if self._candidates:
            self._interval = min(self._poll_seconds, MAX_CANDIDATE_AGE_SECONDS)
        elif not is_new:
            self._wakeup.set()

    def _triage(self) -> None:
        has_suspect = any(map(is_suspect, self._list_running()))
        triage = triage_events(skip_suspects=has_suspect, last_tenants=self._last_tenants)
        self._candidates = triage.candidates
        self._triaged_at = time.monotonic()
        if triage.has_more:
            self._triaged_at = -math.inf
            self._wakeup.set()

    def _take_candidate(self) -> DueEvent | None:
        running = self._list_running()
        candidates = self._candidates
        if any(map(is_suspect, running)):
            candidates = [event for event in candidates if not is_suspect(event)]
        if candidate := choose_next(candidates, running):
            self._candidates.remove(candidate)
        return candidate

    def _extend(self, running: list[InboundEvent]) -> None:
        extend_claims(running)

    def _release(self, work: InboundEvent) -> None:
        release_claims([work])

    def _call(self, work: InboundEvent) -> None:
        process_event(work)

    def _describe(self, work: InboundEvent) -> str:
        return f"inbound event {work.pk}"


threads = hold_per_process(InboundThreads)
