"""Emit concurrent traffic with late commits, and compare a receiver's log with what was committed."""

import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from django.db import connections, transaction

from tests.e2e.settings import ALIAS
from tests.e2e.stage import Stage
from webhooks_app import emit

THREADS = 3


@dataclass(frozen=True, slots=True)
class Commit:
    """The monotonic times before an event was emitted, and after its transaction committed."""

    emitted_at: float
    committed_at: float


class Ledger:
    """The events that a test has committed, by ID."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.commits: dict[str, Commit] = {}

    def emit(self, count: int) -> list[str]:
        """Commit `count` events from each of several threads. Some transactions commit late."""
        with ThreadPoolExecutor(THREADS) as pool:
            return [event for events in pool.map(self._emit_in_turn, [count] * THREADS) for event in events]

    def _emit_in_turn(self, count: int) -> list[str]:
        events = []
        with closing(connections[ALIAS]):
            for _ in range(count):
                emitted_at = time.monotonic()
                with transaction.atomic(using=ALIAS):
                    events.append(emit("order.paid", {}, tenant="t").id)
                    time.sleep(random.choice([0.0, 0.0, 0.01, 0.15]))
                self.commits[events[-1]] = Commit(emitted_at, time.monotonic())
        return events

    def deliver(self, count: int) -> None:
        """Emit and deliver two rounds of events. One transaction stays open until the first has arrived."""
        emitted_at = time.monotonic()
        with transaction.atomic(using=ALIAS):
            late_event = emit("order.paid", {}, tenant="t").id
            events = self.emit(count)
            self.stage.until(lambda: all(map(self.stage.seen, events)), "the later events have arrived")
        self.commits[late_event] = Commit(emitted_at, time.monotonic())
        self.emit(count)
        self.stage.settle()

    def check_arrivals(self, name: str, *, is_ordered: bool) -> None:
        """Check that each event reached `/name` once, and optionally that none overtook an earlier commit."""
        arrivals = [post.event_id for post in self.stage.receiver.at(name)]
        assert Counter(arrivals) == Counter(self.commits.keys())
        if is_ordered:
            last_emitted_at = 0.0
            for event in arrivals:
                assert self.commits[event].committed_at > last_emitted_at, f"{event} was overtaken"
                last_emitted_at = max(last_emitted_at, self.commits[event].emitted_at)
