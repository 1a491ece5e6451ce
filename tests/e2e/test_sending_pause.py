"""Real workers send nothing during a pause that outlasts the retry window, and then each event once."""

import time

import pytest

from tests.e2e.invariants import check
from webhooks_app import pause_sending, resume_sending

from .run_command import run_command

WINDOW_SECONDS = 5


@pytest.mark.parametrize("kind", ["celery", "webhooks_run"])
def test_each_event_arrives_once_after_a_long_pause(stage, kind):
    policy = {"waits": [1] * 3, "jitter": 0.0, "window": WINDOW_SECONDS}
    stage.endpoint("a", policy_overrides=policy)
    stage.endpoint("platform", tenant=None, policy_overrides=policy)
    if kind == "celery":
        stage.worker(concurrency=2)
        stage.tick()
    else:
        run_command(stage)
        run_command(stage)
    events = stage.emit(3)
    stage.settle()

    pause_sending()
    events += stage.emit(10)
    pending = "SELECT count(*) FROM webhooks_app_delivery WHERE state = 'pending' AND attempts = 0"
    stage.until(lambda: stage.value(pending) == 20, "the events are fanned out")
    time.sleep(WINDOW_SECONDS + 1)
    assert (len(stage.receiver.posts), stage.value(pending)) == (6, 20)

    resume_sending()
    stage.settle()
    report = check(stage.receiver.posts, events, endpoints=2)
    assert (report.posts, report.attempts) == (26, 26)
    assert stage.rows("SELECT DISTINCT state FROM webhooks_app_delivery") == [("delivered",)]
