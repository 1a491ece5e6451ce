"""A receiver with workers and a queue. Like Gunicorn, it still processes a request that has timed out."""

import json
import math
from random import Random
from typing import NamedTuple

from tests.support.pipeline.receiver import reply
from webhooks_app.core.states import AttemptResult

from .cells import UNLIMITED


class Entry(NamedTuple):
    """A request that the receiver has worked on."""

    events: list[int]
    arrived_at: float
    started_at: float
    ended_at: float
    is_timed_out: bool


class Pool:
    """The receiver of a cell.

    Attributes:
        log: The requests, apart from those that hung or were rejected.
        hung: The events whose first request hung, or failed by chance.
        rejections: How many requests were rejected because all workers were busy.
        down_until: Until when a proxy responds with 502, or with 429 in a `throttled` cell.
    """

    def __init__(self, cell):
        self.log = []
        self.hung = set()
        self.rejections = 0
        self.hang_share = 0.0
        self.down_until = -math.inf
        self._cell = cell
        self._time_factor = 1
        self._free_at = [0.0] * cell.workers

    def change(self, time_factor, worker_factor, at):
        self._time_factor = time_factor
        count = round(self._cell.workers * worker_factor)
        self._free_at = [*sorted(self._free_at, reverse=True), *[at] * count][:count]

    def respond(self, request, at):
        """Return the result of a request that arrives `at` seconds after the start."""
        if at < self.down_until:
            return reply(429 if self._cell.variant == "throttled" else 502, duration_ms=2)
        body = json.loads(request.body)
        events = [member["data"]["n"] for member in (body if isinstance(body, list) else [body])]
        timeout = AttemptResult(error="timeout", duration_ms=round(1000 * request.total_timeout))
        # An event has the same luck in every release.
        random = Random(f"{self._cell.seed} {events[0]}")
        if random.random() < self.hang_share and self.hung.isdisjoint(events):
            self.hung.update(events)
            return reply(500) if self._cell.variant == "flaky" else timeout
        kind, _, number = self._cell.variant.partition("_")
        if kind == "rejects" and min(self._free_at) > at:
            self.rejections += 1
            return reply(int(number))
        if kind == "gateway":
            timeout = reply(504, duration_ms=1000 * int(number))
        started_at, ended_at = self._schedule(at, self._time_factor * self._cell.draw_seconds(random))
        duration_ms = round(1000 * (ended_at - at))
        is_timed_out = duration_ms >= timeout.duration_ms
        self.log.append(Entry(events, at, started_at, ended_at, is_timed_out))
        return timeout if is_timed_out else reply(200, duration_ms=duration_ms)

    def _schedule(self, at, seconds):
        """Give a request to a worker, and return when its work starts and ends."""
        if self._cell.workers == UNLIMITED:
            return at, at + seconds
        worker = self._free_at.index(min(self._free_at))
        if self._cell.variant == "round_robin":  # Each worker has its own queue, and one is slower.
            worker = len(self.log) % len(self._free_at)
            seconds *= 1 if worker else 1.7
        started_at = max(at, self._free_at[worker])
        self._free_at[worker] = started_at + seconds
        return started_at, started_at + seconds

    def list_first_requests(self):
        """Return the requests that brought a new event."""
        seen = set()
        entries = []
        for entry in self.log:
            if not seen.issuperset(entry.events):
                entries.append(entry)
            seen.update(entry.events)
        return entries
