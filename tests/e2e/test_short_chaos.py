"""The short form of the chaos suite, a few seconds of it with every `make test`; and what alarms promise."""

import pytest

from tests.chaos.monkey import BRIEF
from tests.chaos.story import tell
from tests.e2e.broker import Broker
from tests.e2e.invariants import AlarmWatch
from webhooks_app.worker import inline

# Whoever waits for a row gets it, and no tick mends what has no alarm: so none may be late at any moment.
STRICT = {"webhooks_app.db.dialect:BRIEF_WAIT": "8s", "webhooks_app.worker.tick:SWEPT": 0}


@pytest.mark.parametrize("seconds", [6, pytest.param(60, marks=pytest.mark.chaos)])
def test_everything_breaks_and_no_alarm_is_late(make_stage, own_redis, own_postgres, seconds):
    stage = make_stage(Broker(own_redis.url), postgres=own_postgres.url)
    stage.choice.constants |= STRICT
    with AlarmWatch() as watch:
        tell(stage, own_redis, own_postgres, seconds=seconds, workers=2, weights=BRIEF, concurrency=1)
    assert watch.looks > seconds
    assert watch.late == []


def test_the_watch_sees_a_late_alarm(stage):
    stage.endpoint()
    stage.emit()
    inline.fan_out()
    with AlarmWatch() as watch:
        stage.until(lambda: watch.looks > 1, "it has looked")
        assert watch.late == []
        stage.rows("UPDATE webhooks_app_endpointstate SET next_at = now() + interval '1 hour'")
        stage.until(lambda: bool(watch.late), "it sees the late one")
