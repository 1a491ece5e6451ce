"""Workers send notifications on their own timers, and take turns."""

import pytest

from scripts.servers.processes import wait_until
from tests.support.pipeline.fixtures import clock
from tests.support.timeouts import TIMEOUT_SECONDS
from tests.support.waiting import wait_for
from webhooks_app.notifications import thread as notifications

__all__ = ["clock"]

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def runs(monkeypatch):
    calls = []
    monkeypatch.setattr(notifications, "send_alerts", lambda: calls.append(1))
    return calls


@pytest.fixture
def start():
    threads = []
    yield lambda: threads.append(notifications.NotificationThread()) or threads[-1]
    for thread in threads:
        thread.stop()
        assert thread.join(TIMEOUT_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("minutes", [1, -60], ids=["next minute", "clock set back"])
def test_workers_share_one_run_per_minute(start, runs, clock, minutes):
    threads = [start() for _ in range(3)]
    for expected in (1, 2):
        for thread in threads:
            thread.wake()
            wait_for(lambda expected=expected: len(runs) >= expected)
        assert not wait_until(lambda expected=expected: len(runs) > expected, seconds=0.5)
        clock.advance(minutes=minutes)


def test_task_runs_regardless_of_the_last_run(start, runs):
    thread = start()
    for expected in (1, 2):
        thread.request_run()
        wait_for(lambda expected=expected: len(runs) == expected)


def test_timer_repeats_after_an_error(start, monkeypatch):
    calls = []

    def fail():
        calls.append(1)
        raise OSError("the database is unavailable")

    monkeypatch.setattr(notifications, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(notifications, "send_alerts", fail)
    start()
    wait_for(lambda: len(calls) >= 2)
