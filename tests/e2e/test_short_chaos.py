"""A chaos run of a few seconds, which also checks that endpoints are always scheduled on time."""

import pytest

from tests.chaos.monkey import BRIEF
from tests.chaos.scenario import run_scenario
from tests.e2e.broker import Broker
from tests.e2e.invariants import PollTimeWatcher
from webhooks_app.worker import inline

# Lock waits always succeed and no sweep repairs missing poll times, so no poll time may ever be late.
STRICT = {
    "webhooks_app.db.dialect.postgresql:SHORT_LOCK_TIMEOUT": "8s",
    "webhooks_app.pipeline.scheduling.repair:ENDPOINTS_PER_SWEEP": 0,
}


@pytest.mark.parametrize("seconds", [6, pytest.param(60, marks=pytest.mark.chaos)])
def test_poll_times_stay_correct_under_random_failures(make_stage, own_redis, own_postgres, seconds):
    stage = make_stage(Broker(own_redis.url), postgres=own_postgres.url)
    stage.choice.constants |= STRICT
    with PollTimeWatcher() as watch:
        run_scenario(stage, own_redis, own_postgres, seconds=seconds, workers=2, weights=BRIEF, concurrency=1)
    assert watch.looks > seconds
    assert watch.late == []


def test_monitor_detects_late_poll_time(stage):
    stage.endpoint()
    stage.emit()
    inline.fan_out()
    with PollTimeWatcher() as watch:
        stage.until(lambda: watch.looks > 1, "it has looked")
        assert watch.late == []
        stage.rows("UPDATE webhooks_app_endpointstate SET next_at = now() + interval '1 hour'")
        stage.until(lambda: bool(watch.late), "it sees the late one")
