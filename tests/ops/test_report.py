"""An endpoint's report counts each attempt once, in the correct interval."""

from datetime import UTC, datetime, timedelta, timezone
from itertools import pairwise

import pytest
from django.utils import timezone as present
from hypothesis import given
from hypothesis import strategies as st

from tests.ops.counts import NOON, count
from tests.support.actions.builders import make_delivery
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.ops.report import PERIODS, build_report

TIMESTAMPS = st.datetimes(datetime(2020, 1, 1), datetime(2040, 1, 1), timezones=st.just(UTC))
OFFSETS = st.integers(-48, 56).map(lambda quarters: timezone(timedelta(minutes=15 * quarters)))


@pytest.mark.parametrize("name", PERIODS)
@given(now=TIMESTAMPS, zone=OFFSETS)
def test_intervals_are_contiguous_and_end_now(name: str, now: datetime, zone: timezone) -> None:
    period = PERIODS[name]
    with present.override(zone):
        timestamps = period.get_interval_starts(now)
    assert len(timestamps) == period.spans
    assert {later - earlier for earlier, later in pairwise(timestamps)} == {period.length}
    assert timedelta() <= now - timestamps[-1] < period.length


def test_days_begin_at_midnight() -> None:
    with present.override("America/New_York"):
        *_, today = PERIODS["30d"].get_interval_starts(datetime(2026, 12, 24, 3, 30, tzinfo=UTC))
    assert today == datetime(2026, 12, 23, 5, tzinfo=UTC)


@pytest.mark.django_db
@pytest.mark.parametrize("name", PERIODS)
def test_counts_are_assigned_to_their_intervals(name: str, replace_db_now) -> None:
    now, period, endpoint = NOON + timedelta(minutes=59, seconds=30), PERIODS[name], EndpointFactory()
    replace_db_now(lambda alias: now)
    timestamps = period.get_interval_starts(now)
    count(at=timestamps[0] - timedelta(minutes=1), endpoint_id=endpoint.pk, number=10_000)
    count(at=timestamps[5], endpoint_id=endpoint.pk + 1, number=10_000)
    positions = (0, 7, period.spans - 1)
    for index in positions:
        count(at=timestamps[index], endpoint_id=endpoint.pk, number=index + 1, latency=12)
        for event_type in ("order.paid", "order.sent"):
            late = {"outcome": "failed", "error": "timeout", "http_status": 0, "latency": 28}
            count(at=timestamps[index], endpoint_id=endpoint.pk, event_type=event_type, **late)
            make_delivery(endpoint, state="exhausted", finished_at=timestamps[index] + timedelta(seconds=1))
    found = build_report(endpoint, period)
    assert [each.at for each in found.spans] == timestamps
    for index, each in enumerate(found.spans):
        assert +each.outcomes == ({"delivered": index + 1, "failed": 2} if index in positions else {})
    assert (found.spans[0].latency.p50_ms, found.spans[7].latency.p50_ms) == (16_384, 64)
    responses = [(each.http_status, each.error, each.attempts) for each in found.responses]
    assert responses == [(200, None, sum(positions) + 3), (None, "timeout", 6)]
