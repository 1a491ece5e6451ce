"""The pace of bulk work: full speed alone, small steps and rests beside live work."""

import pytest

from webhooks_app.pipeline.admission import BATCH_IN_ALL
from webhooks_app.worker import throttle as paces
from webhooks_app.worker.throttle import AT_ONCE, LIVE_FOR, LONGEST_REST, TIMES, Pace


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Hold the process's clock; set its first value to move it."""
    held = [1_000.0]
    monkeypatch.setattr(paces.time, "monotonic", lambda: held[0])
    return held


def test_bulk_work_is_slowed_beside_live_work_only(now: list[float]):
    pace = Pace()
    assert (pace.most, pace.rest(5.0)) == (BATCH_IN_ALL, 0)
    pace.saw_live()
    assert pace.most == AT_ONCE
    assert pace.rest(0.01) == pytest.approx(TIMES * 0.01)
    assert pace.rest(60.0) == LONGEST_REST, "a rest has an end, however long the step was"


def test_without_new_events_full_speed_returns_after_some_seconds(now: list[float]):
    pace = Pace()
    pace.saw_live()
    now[0] += 5.0
    pace.saw_live()
    now[0] += LIVE_FOR - 1
    assert pace.is_beside_live
    now[0] += 2
    assert (pace.is_beside_live, pace.most) == (False, BATCH_IN_ALL)
