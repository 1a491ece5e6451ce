"""The interval between wake-up messages during a stream, on a simulated clock."""

from types import SimpleNamespace

import pytest

from webhooks_app.pipeline import publisher
from webhooks_app.pipeline.publisher import FAN_OUT, RUN_JOBS, Publisher

STEP_SECONDS = 0.001


@pytest.mark.parametrize(
    ("tasks", "expected"), [([FAN_OUT], 0.4), ([RUN_JOBS], 0.05), ([FAN_OUT, RUN_JOBS], 0.05)]
)
def test_interval_is_long_only_for_work_that_workers_poll_for(tasks, expected, monkeypatch):
    now, sender = 1_000.0, Publisher(publisher.PollQueue())

    def sleep(seconds: float) -> None:
        nonlocal now
        until = now + seconds
        while now <= until:
            now += STEP_SECONDS
            for task in tasks:
                sender.wake(task)

    monkeypatch.setattr(publisher, "time", SimpleNamespace(monotonic=lambda: now, sleep=sleep))
    monkeypatch.setattr(sender, "_has_thread", lambda: True)
    for _ in range(10):
        published_at = now
        sender._wait_for_interval()
    assert now - published_at == pytest.approx(expected, abs=2 * STEP_SECONDS)
