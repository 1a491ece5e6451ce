"""Pipeline fixtures: captured wake-up messages, an adjustable clock and a scripted receiver."""

import threading
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta

import pytest
from django.utils import timezone

from tests.support.plugins.frozen_clock import append_at_current_time
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app import events
from webhooks_app.db import transactions as path_clock
from webhooks_app.destinations import https
from webhooks_app.pipeline import publisher
from webhooks_app.worker import inline, loop

from .receiver import Receiver


class Wakes:
    """A fake publisher that captures wake-up messages."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: list[str] = []

    def wake(self, task: str, alias=None) -> None:
        with self._lock:
            self._kept.append(task)

    def take(self) -> list[str]:
        """Return and clear the captured messages."""
        with self._lock:
            kept, self._kept = self._kept, []
        return kept


class Working(Wakes):
    """A fake publisher that wakes this process's worker directly, once that worker has started."""

    def wake(self, task: str, alias=None) -> None:
        super().wake(task)
        if task == publisher.FAN_OUT and loop.running.present is not None:
            loop.worker().wake()


class Clock:
    """Moves the pipeline's clock ahead of the database's clock."""

    def __init__(self) -> None:
        self.ahead = timedelta()

    def __call__(self, timestamp: datetime) -> datetime:
        return timestamp + self.ahead

    def advance(self, **amount: float) -> None:
        """Advance the clock by `days=`, `hours=` or `seconds=`."""
        self.ahead += timedelta(**amount)


@pytest.fixture(autouse=True)
def wakes(monkeypatch: pytest.MonkeyPatch) -> Wakes:
    """Capture wake-up messages instead of publishing them."""
    kept = Wakes()
    monkeypatch.setattr(publisher, "publisher", lambda: kept)
    return kept


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], loop.Worker]]:
    """Route wake-up messages to a threaded worker, and drain it after the test."""
    running = Working()
    monkeypatch.setattr(publisher, "publisher", lambda: running)
    yield loop.worker
    ended = loop.shut_down(TIMEOUT_SECONDS)
    loop.running.present = None
    assert ended, "the worker did not end"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Provide an adjustable pipeline clock."""
    moved = Clock()
    monkeypatch.setattr(path_clock, "translate", moved)
    return moved


@pytest.fixture
def wait(clock, monkeypatch):
    """Return a function that advances both clocks, and then does the work that polls find."""
    now = timezone.now
    monkeypatch.setattr(timezone, "now", lambda: clock(now()))
    monkeypatch.setattr(path_clock, "translate", lambda _: timezone.now())
    monkeypatch.setattr(events, "append_to_outbox", append_at_current_time)

    def advance(**amount):
        clock.advance(**amount)
        inline.run()

    return advance


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Receiver:
    """Replace the network with a scripted receiver."""
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


@pytest.fixture
def until() -> Callable[..., None]:
    """Return a function that waits for a condition, with a timeout."""
    return wait_for
