"""The receiver of a cell, and its log."""

import json
from collections import Counter
from random import Random
from typing import NamedTuple

from tests.support.pipeline.receiver import reply
from webhooks_app.core.states import AttemptResult

OUTAGE_SECONDS = 12 * 3600
# A proxy rejects a request sooner than the application accepts one, so concurrent failures arrive in a row.
SUCCESS_MS = 40
FAILURE_MS = 2
REQUESTS_PER_SECOND = 5
BURST = 6
MAX_EVENTS_PER_REQUEST = 3
BAD_EVENT = 13


class Entry(NamedTuple):
    at: float
    events: list[int]
    is_accepted: bool


class Receiver:
    def __init__(self, cell, timeout_seconds):
        self.log = []
        self._cell = cell
        self._timeout_ms = int(1000 * timeout_seconds)
        self._seen = Counter()
        self._tokens = BURST
        self._refilled_at = 0.0
        # The numbers of the events that the receiver can accept, and has not received.
        self.missing = {event for event in range(cell.events) if not self._is_bad(event)}
        self.last_arrival_at = 0.0

    def is_down(self, at):
        return self._cell.receiver == "down" and at < OUTAGE_SECONDS

    def _is_bad(self, event):
        """Return whether the receiver never accepts the event with this number."""
        if self._cell.receiver == "tenth_bad":
            return event % 10 == BAD_EVENT % 10
        return self._cell.receiver == "one_bad" and event == BAD_EVENT

    def respond(self, request, at):
        """Return the result of a request that arrives `at` seconds after the start."""
        body = json.loads(request.body)
        members = body if isinstance(body, list) else [body]
        events = [member["data"]["n"] for member in members if member["type"] == "order.paid"]
        is_accepted = self._accepts(events, at)
        self.log.append(Entry(at, events, is_accepted))
        if is_accepted and events:
            self.missing.difference_update(events)
            self.last_arrival_at = at
        return reply(200, duration_ms=SUCCESS_MS) if is_accepted else self._fail()

    def _accepts(self, events, at):
        kind = self._cell.receiver
        if kind.startswith("random"):
            # An event has the same luck in every cell, so that cells can be compared.
            first = min(events, default=None)
            self._seen[first] += 1
            return 100 * Random(f"{first} {self._seen[first]}").random() >= int(kind.split("_")[1])
        if kind == "rate_limit":
            return self._take_token(at)
        if kind in ("size_limit", "time_limit"):
            return len(events) <= MAX_EVENTS_PER_REQUEST
        return not self.is_down(at) and not any(map(self._is_bad, events))

    def _take_token(self, at):
        self._tokens = min(BURST, self._tokens + (at - self._refilled_at) * REQUESTS_PER_SECOND)
        self._refilled_at = at
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    def _fail(self):
        failure = self._cell.failure
        if failure == "timeout":
            return AttemptResult(error="timeout", duration_ms=self._timeout_ms)
        if failure == "refused":
            return AttemptResult(error="connect", detail="refused", duration_ms=FAILURE_MS)
        is_slow = failure == "504" or self._cell.receiver == "time_limit"
        return reply(int(failure), duration_ms=self._timeout_ms // 2 if is_slow else FAILURE_MS)
