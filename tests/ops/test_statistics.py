"""Each attempt is counted once, and per-minute counters are later rolled up into hours."""

import tracemalloc
from datetime import datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.ops.counts import NOON, count
from tests.support.pipeline.driving import attempt, waiting
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.receiver import Receiver, reply
from webhooks_app.actions.retention.prune import prune
from webhooks_app.core.monitoring.histogram import get_bucket, percentile
from webhooks_app.destinations import https
from webhooks_app.models import Statistic, Tenant
from webhooks_app.ops import statistics as module
from webhooks_app.ops.statistics import TooManyGroups, aggregate_statistics
from webhooks_app.pipeline.scheduling.scheduler_state import inline_state
from webhooks_app.pipeline.statistics import groups as statistic_groups
from webhooks_app.worker import inline

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Receiver:
    scripted = Receiver()
    monkeypatch.setattr(https, "transport", lambda: scripted)
    return scripted


def test_attempt_outcomes_are_counted(receiver: Receiver) -> None:
    endpoint = EndpointFactory(policy_overrides={"waits": [60], "jitter": 0})
    receiver.script(endpoint, reply(500), reply(200))
    waiting(endpoint, 3)
    attempt(endpoint)
    [figures] = aggregate_statistics(Statistic.objects.all())
    assert (figures.attempts, dict(figures.outcomes)) == (3, {"delivered": 2, "retried": 1})
    reported = {
        (each.error, each.http_status): each.attempts
        for each in aggregate_statistics(Statistic.objects.all(), by=("error", "http_status"))
    }
    assert reported == {(None, 200): 2, ("status_5xx", 500): 1}


def test_grouping_by_hour_and_dimension() -> None:
    first, second = EndpointFactory(tenant_id="acme"), EndpointFactory(tenant_id="globex")
    count(endpoint_id=first.pk, number=5)
    count(endpoint_id=first.pk, at=NOON + timedelta(minutes=59), number=2, latency=20)
    count(endpoint_id=second.pk, at=NOON + HOUR, outcome="failed", error="timeout", http_status=0)
    rows = Statistic.objects.all()
    assert [(each.at, each.attempts) for each in aggregate_statistics(rows, span="hour")] == [
        (NOON, 7),
        (NOON + HOUR, 1),
    ]
    by_owner = aggregate_statistics(rows, by=("webhook", "tenant"))
    assert [(each.webhook_id, each.tenant_id, each.attempts) for each in by_owner] == [
        (first.public_id, "acme", 7),
        (second.public_id, "globex", 1),
    ]
    assert (by_owner[0].latency.p50_ms, by_owner[0].latency.p95_ms) == (32, 1024)


def test_event_types_above_the_limit_share_a_group(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An overview reads every row of the day."""
    monkeypatch.setattr(statistic_groups, "MAX_GROUPS_PER_ENDPOINT", 2)
    monkeypatch.setattr(inline_state, "statistic_group_limiter", statistic_groups.GroupLimiter())
    endpoint = EndpointFactory()
    for number in range(5):
        emit_for(endpoint, type=f"order.n{number}")
    inline.run()
    rows = Statistic.objects.order_by("event_type").values_list("event_type", "count")
    assert list(rows) == [("", 3), ("order.n0", 1), ("order.n1", 1)]


def test_group_limit_applies_across_an_owners_endpoints(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(statistic_groups, "MAX_GROUPS_PER_OWNER", 2)
    monkeypatch.setattr(inline_state, "statistic_group_limiter", statistic_groups.GroupLimiter())
    for number in range(4):
        emit_for(EndpointFactory(tenant_id="acme", events=[f"order.n{number}"]), type=f"order.n{number}")
        inline.run()
    inline.run()
    assert sorted(Statistic.objects.values_list("event_type", flat=True)) == ["", "", "order.n0", "order.n1"]


def test_oversized_result_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_ROWS", 1)
    count()
    count(event_type="order.sent")
    assert aggregate_statistics(Statistic.objects.all(), bounded=True)
    with pytest.raises(TooManyGroups):
        aggregate_statistics(Statistic.objects.all(), by=("event_type",), bounded=True)


def test_counters_are_rolled_up_and_pruned() -> None:
    for minutes, number in ((0, 1), (1, 2), (59, 4), (60, 8), (61, 16)):
        count(NOON + timedelta(minutes=minutes), number)
    count(NOON + timedelta(minutes=5), 32, error="timeout")

    def kept(now: datetime) -> list[tuple[datetime, str, int]]:
        prune(now=now)
        rows = Statistic.objects.exclude(endpoint_id=Statistic.ALL_ENDPOINTS)
        return list(rows.order_by("at", "error").values_list("at", "error", "count"))

    assert len(kept(NOON + HOUR)) == 6
    merged = [(NOON, "", 7), (NOON, "timeout", 32)]
    later = [(NOON + HOUR, "", 8), (NOON + HOUR + timedelta(minutes=1), "", 16)]
    for _ in range(2):
        assert kept(NOON + 2 * HOUR) == merged + later
    assert kept(NOON + 3 * HOUR) == [*merged, (NOON + HOUR, "", 24)]
    assert kept(NOON + timedelta(days=30)) == [(NOON + HOUR, "", 24)]


def test_counters_follow_the_tenants_retention_period() -> None:
    """An event type such as `patient.admitted` can be sensitive."""
    Tenant.objects.create(id="brief", retention_days=1)
    for endpoint in (EndpointFactory(tenant_id="brief"), EndpointFactory()):
        count(NOON, endpoint_id=endpoint.pk)
    prune(now=NOON + timedelta(days=2))
    assert Statistic.objects.exclude(endpoint_id=Statistic.ALL_ENDPOINTS).get().endpoint_id == endpoint.pk


@given(st.lists(st.integers(0, 65_000), min_size=1), st.sampled_from([0.5, 0.95, 0.99]))
def test_a_percentile_is_off_by_a_sixth_at_most(times: list[int], share: float) -> None:
    counts: dict[int, int] = {}
    for each in times:
        counts[get_bucket(each)] = counts.get(get_bucket(each), 0) + 1
    found = percentile(counts, share)
    exact = sorted(times)[-(-round(share * len(times) * 100) // 100) - 1]
    assert found is not None
    assert exact * 5 / 6 - 1 <= found <= exact * 6 / 5 + 1


def test_without_attempts_there_is_no_percentile() -> None:
    assert percentile({}, 0.5) is None


@pytest.mark.slow
def test_group_limiter_forgets_quiet_endpoints_but_not_a_limited_one() -> None:
    limiter = statistic_groups.GroupLimiter()

    def limit(endpoint_id: int, event_type: str = "order.paid") -> str:
        group = statistic_groups.Group(endpoint_id, event_type, "delivered", "", 200, 1)
        return limiter.limit(group, (f"tenant-{endpoint_id}", None), NOON).event_type

    for number in range(statistic_groups.MAX_GROUPS_PER_ENDPOINT):
        limit(0, f"order.n{number}")
    tracemalloc.start()
    try:
        for endpoint_id in range(1, 40_000):
            assert limit(endpoint_id)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8_000_000
    assert (limit(0), limit(0, "order.n0")) == ("", "order.n0")
