"""Bulk work runs at full speed unless there is live traffic, which throttles it."""

import pytest

from tests.support.clocks import replace_time_function
from webhooks_app.pipeline.scheduling.admission import MAX_LEASE_SIZE
from webhooks_app.worker.throttle import (
    DELAY_FACTOR,
    MAX_DELAY_SECONDS,
    THROTTLED_BULK_LIMIT,
    BulkThrottle,
)


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Freeze the process clock. Set the first item of the returned list to change the time."""
    held = [1_000.0]
    replace_time_function(monkeypatch, "monotonic", lambda: held[0])
    return held


def test_bulk_work_is_throttled_only_during_live_traffic(now: list[float]):
    pace = BulkThrottle()
    assert (pace.bulk_limit, pace.get_delay(5.0)) == (MAX_LEASE_SIZE, 0)
    pace.record_live_traffic()
    assert pace.bulk_limit == THROTTLED_BULK_LIMIT
    assert pace.get_delay(0.01) == pytest.approx(DELAY_FACTOR * 0.01)
    assert pace.get_delay(60.0) == MAX_DELAY_SECONDS, "a rest has an end, however long the step was"


def test_throttling_ends_after_ten_seconds_without_new_events(now: list[float]):
    pace = BulkThrottle()
    pace.record_live_traffic()
    now[0] += 5.0
    pace.record_live_traffic()
    now[0] += 9
    assert pace.has_live_traffic
    now[0] += 2
    assert (pace.has_live_traffic, pace.bulk_limit) == (False, MAX_LEASE_SIZE)
