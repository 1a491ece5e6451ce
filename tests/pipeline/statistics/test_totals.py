"""Totals never decrease or miss a count during aggregation, merging or deletion."""

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.support.actions.builders import OPERATOR
from tests.support.clocks import replace_time_function
from tests.support.pipeline.driving import committed, in_threads
from tests.support.pipeline.factories import EndpointFactory
from webhooks_app.actions.endpoints.lifecycle import disable, enable
from webhooks_app.actions.retention import statistics
from webhooks_app.actions.retention.prune import prune
from webhooks_app.db import transactions
from webhooks_app.db.transactions import db_now
from webhooks_app.models import AuditEntry, Statistic, Total
from webhooks_app.pipeline.statistics.totals import (
    ATTEMPTS,
    DEAD,
    DISABLES,
    DURATIONS,
    get_combined_statistics,
    read_totals,
    update_totals,
)
from webhooks_app.worker.sweep import run_sweep

pytestmark = pytest.mark.django_db
NOON = datetime(2026, 11, 2, 12, tzinfo=UTC)
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)


def count(at: datetime, number: int = 1, **values: Any) -> None:
    named = {"endpoint_id": 1, "event_type": "order.paid", "outcome": "delivered", "error": ""}
    Statistic.objects.create(at=at, count=number, **{**named, "http_status": 200, "latency": 10, **values})


def pass_time(monkeypatch: pytest.MonkeyPatch, now: datetime) -> None:
    monkeypatch.setattr(transactions, "translate", lambda _: now)


def everything_added() -> int:
    rounds = 0
    while update_totals():
        rounds += 1
    return rounds


def test_totals_include_aggregated_and_recent_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    count(NOON, 5)
    count(NOON + MINUTE, 2, outcome="failed", error="timeout", latency=30)
    expected = {(ATTEMPTS, ""): 5, (ATTEMPTS, "timeout"): 2, (DEAD, ""): 2}
    expected |= {(DURATIONS, "10"): 5, (DURATIONS, "30"): 2, ("dead_by_class", "other"): 2}
    assert read_totals() == expected
    # Only the first minute is old enough to be aggregated.
    pass_time(monkeypatch, NOON + 2 * MINUTE + timedelta(seconds=59))
    assert everything_added() == 1
    assert Total.objects.get(name=ATTEMPTS).count == 5
    assert read_totals() == expected
    count(NOON + MINUTE, 1)
    assert read_totals()[ATTEMPTS, ""] == 6


def test_each_minute_is_aggregated_once_across_endpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    for endpoint_id in (1, 2):
        count(NOON, 5, endpoint_id=endpoint_id)
        count(NOON, 1, endpoint_id=endpoint_id, outcome="failed", error="dns")
        count(NOON + 4 * MINUTE, 1, endpoint_id=endpoint_id)

    def counted() -> list[tuple[int, int, str]]:
        return sorted(get_combined_statistics(NOON).values_list("endpoint_id", "count", "outcome"))

    apart = [(each, *rest) for each in (1, 2) for rest in ((1, "delivered"), (1, "failed"), (5, "delivered"))]
    assert counted() == apart
    pass_time(monkeypatch, NOON + 4 * MINUTE)
    for _ in range(2):
        everything_added()
        assert counted() == [(0, 2, "failed"), (0, 10, "delivered"), (1, 1, "delivered"), (2, 1, "delivered")]
    assert read_totals()[ATTEMPTS, ""] == 12


def test_totals_survive_deletion_of_rows(settings) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "AUDIT_DAYS": 400}
    count(NOON, 5)
    count(NOON + 70 * MINUTE, 3, outcome="failed", error="timeout")
    endpoint = EndpointFactory()
    disable(OPERATOR, endpoint)
    AuditEntry.objects.update(created_at=NOON)
    before = read_totals()
    assert before[DISABLES, "manual"] == 1
    # No sweep has run, so pruning aggregates the counts itself.
    prune(now=db_now("default") + timedelta(days=401))
    assert not Statistic.objects.exists()
    assert not AuditEntry.objects.filter(action="webhook.disabled").exists()
    assert read_totals() == before


def test_sweep_aggregates_at_most_one_hour() -> None:
    for hours in (0, 3, 4):
        count(NOON + hours * HOUR)
    run_sweep("default")
    assert Total.objects.get(name=ATTEMPTS).count == 1
    assert everything_added() == 3
    assert Total.objects.get(name=ATTEMPTS).count == read_totals()[ATTEMPTS, ""] == 3


def test_each_disabling_counts() -> None:
    endpoint = EndpointFactory()
    for _ in range(2):
        disable(OPERATOR, endpoint)
        enable(OPERATOR, endpoint)
    assert read_totals()[DISABLES, "manual"] == 2


@committed
@pytest.mark.pg
def test_concurrent_aggregation_does_not_count_twice() -> None:
    for minute in range(60):
        count(NOON + minute * MINUTE, 7)
    in_threads(*[everything_added] * 4)
    assert Total.objects.get(name=ATTEMPTS).count == read_totals()[ATTEMPTS, ""] == 420


def test_minutes_are_not_merged_before_aggregation(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the time runs out during aggregation, merging must not get ahead of it."""
    for hours in range(4):
        count(NOON + hours * HOUR + 30 * MINUTE, 1)
    clock = [0.0]

    def add_slowly() -> bool:
        clock[0] = 60.0
        return update_totals()

    monkeypatch.setattr(statistics, "update_totals", add_slowly)
    replace_time_function(monkeypatch, "monotonic", lambda: clock[0])
    assert not prune(now=NOON + 10 * HOUR, max_seconds=50).finished
    monkeypatch.undo()
    everything_added()
    assert Total.objects.get(name=ATTEMPTS).count == 4
