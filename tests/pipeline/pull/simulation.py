"""Consumers that pull and acknowledge in simulated time, and keep their own record of what they were offered.

They never report a failure or extend a deadline, so the record shows what the timeouts alone achieve.
"""

import heapq
import json
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import count

from django.db import transaction

from webhooks_app import emit_many, endpoints
from webhooks_app.worker import inline

HOUR = 3_600
SUBJECTS = 10
# The API's rate limit allows ten requests per second.
REQUEST_SECONDS = 0.1
IDLE_SECONDS = 2


@dataclass(frozen=True)
class Situation:
    """A consumer and its backlog.

    It acknowledges nothing until `broken_seconds`, is then stopped for `stopped_seconds`, and restarts
    with ten new events waiting. It also acknowledges nothing of a pull that contains one of `bad_events`.
    """

    events: int
    limit: int = 100
    broken_seconds: int = 0
    stopped_seconds: int = 0
    bad_events: tuple[int, ...] = ()
    seconds_per_event: float = 0
    consumers: int = 1
    # Like the portal's consumer, it starts with a limit of 1.
    starts_small: bool = False


SITUATIONS = {
    "healthy": Situation(300),
    "briefly broken": Situation(600, limit=20, broken_seconds=14, stopped_seconds=60, starts_small=True),
    "broken for a day": Situation(60, limit=250, broken_seconds=24 * HOUR, stopped_seconds=24 * HOUR),
    "one bad event": Situation(20, bad_events=(13,)),
    "several bad events": Situation(200, bad_events=(3, 40, 41, 177)),
    "slow": Situation(200, seconds_per_event=1, consumers=2),
}


@dataclass
class Record:
    """What the consumers saw. Times are in seconds since they were repaired."""

    # The events of each pull after the repair, including empty pulls.
    pulls: list[list[int]] = field(default_factory=list)
    handled_at: dict[int, float] = field(default_factory=dict)
    repeats: int = 0

    @property
    def delay(self):
        return round(max(self.handled_at.values(), default=0))


class Simulation:
    def __init__(self, situation, ordering, clock):
        self.situation = situation
        self.ordering = ordering
        self.clock = clock
        self.endpoint = endpoints.create_pull(["*"], "acme", ordering=ordering).endpoint
        self.now = 0.0
        self.repaired_at = situation.broken_seconds + situation.stopped_seconds
        self.record = Record()
        self.emitted = 0

    def get_group(self, number):
        return {"none": number, "fifo": 0, "subject": number % SUBJECTS}[self.ordering]

    def list_deliverable(self):
        """Return the events that are neither bad nor behind a bad event in their ordering group."""
        first_bad = defaultdict(lambda: self.emitted)
        first_bad.update(
            {self.get_group(bad): bad for bad in sorted(self.situation.bad_events, reverse=True)}
        )
        return [number for number in range(self.emitted) if number < first_bad[self.get_group(number)]]

    def run(self, seconds=12 * HOUR):
        """Run until the deliverable events are handled, or for this long after the repair."""
        self._emit(self.situation.events)
        if self.situation.broken_seconds:
            self._run_consumers(lambda: self.now >= self.situation.broken_seconds)
            self._advance(self.repaired_at)
            self._emit(10)
        expected = set(self.list_deliverable())
        end = self.repaired_at + seconds
        self._run_consumers(lambda: self.now >= end or expected <= self.record.handled_at.keys())
        return self.record

    def _emit(self, event_count):
        numbers = range(self.emitted, self.emitted + event_count)
        events = ({"type": "a.b", "data": {"n": n}, "subject": str(n % SUBJECTS)} for n in numbers)
        with transaction.atomic():
            emit_many({**event, "tenant": "acme"} for event in events)
        inline.run()
        self.emitted += event_count

    def _advance(self, to):
        self.clock.advance(seconds=max(0, to - self.now))
        self.now = max(to, self.now)

    def _run_consumers(self, is_finished):
        order = count()
        waiting = [(self.now, next(order), self._consume()) for _ in range(self.situation.consumers)]
        while not is_finished():
            at, _, consumer = heapq.heappop(waiting)
            self._advance(at)
            heapq.heappush(waiting, (self.now + next(consumer), next(order), consumer))

    def _consume(self):
        """Pull and acknowledge. Yield how many seconds each step takes."""
        situation = self.situation
        started = self.now
        is_broken = started < self.repaired_at
        limit = 1 if situation.starts_small else situation.limit
        while True:
            messages = endpoints.pull(self.endpoint, limit=limit)
            numbers = [json.loads(message.body)["data"]["n"] for message in messages]
            if not is_broken:
                self.record.pulls.append(numbers)
            if not messages:
                # Polling less often as time passes keeps a simulated day short.
                yield max(IDLE_SECONDS, (self.now - started) / 20)
                continue
            limit = situation.limit
            yield REQUEST_SECONDS + situation.seconds_per_event * len(messages)
            if is_broken or set(numbers) & set(situation.bad_events):
                continue
            for number in numbers:
                self.record.repeats += number in self.record.handled_at
                self.record.handled_at.setdefault(number, self.now - self.repaired_at)
            endpoints.ack(self.endpoint, [message.id for message in messages])
            yield REQUEST_SECONDS
