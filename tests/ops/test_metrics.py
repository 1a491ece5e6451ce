"""Prometheus metrics, and the dashboard and alert rules that use them."""

import json
import re
from collections.abc import Iterator
from datetime import timedelta

import pytest
import yaml
from django.db import OperationalError
from django.utils import timezone

from tests.support.actions.builders import make_delivery, make_endpoint
from tests.support.ops.scraping import scrape
from tests.support.pipeline.driving import run_pipeline
from tests.support.pipeline.factories import EndpointFactory, emit_for
from tests.support.pipeline.fixtures import clock, receiver
from tests.support.sources import ROOT
from webhooks_app.core.states import AttemptResult
from webhooks_app.models import EndpointState, Job, OutboxEntry, Statistic
from webhooks_app.notifications.thread import send_notifications
from webhooks_app.ops import metrics
from webhooks_app.pipeline.statistics.totals import update_totals
from webhooks_app.worker.sweep import run_sweep

__all__ = ["clock", "receiver"]

pytestmark = pytest.mark.django_db
FILES = ROOT / "docs" / "howto" / "prometheus"


def test_attempts_are_counted_by_result_and_duration() -> None:
    common = {"endpoint_id": 1, "at": timezone.now(), "event_type": "order.paid"}
    Statistic.objects.create(outcome="delivered", error="", http_status=200, latency=10, count=8, **common)
    Statistic.objects.create(outcome="failed", error="timeout", http_status=0, latency=28, count=2, **common)
    found = scrape()
    assert found["webhook_attempts_total{succeeded}"] == 8
    assert found["webhook_attempts_total{timeout}"] == 2
    assert found["webhook_attempts_total{dns}"] == 0
    assert found["webhook_dead_total"] == 2
    # Step 10 covers 27 to 38 ms, and step 28 covers 13.8 to 19.5 s.
    buckets = {
        name: found[f"webhook_attempt_duration_seconds_bucket{{{name}}}"] for name in ("0.019", "0.038")
    }
    assert buckets == {"0.019": 0, "0.038": 8}
    assert found["webhook_attempt_duration_seconds_bucket{9.741}"] == 8
    assert found["webhook_attempt_duration_seconds_bucket{19.483}"] == 10
    assert found["webhook_attempt_duration_seconds_bucket{+Inf}"] == 10


def test_every_histogram_has_a_count_and_a_sum(receiver, clock) -> None:
    endpoint = EndpointFactory()
    for milliseconds in (7, 1_234):
        receiver.always(endpoint, AttemptResult(http_status=200, duration_ms=milliseconds))
        emit_for(endpoint)
        run_pipeline()
        clock.advance(minutes=3)
        update_totals()
    found = scrape()
    names = {key.partition("_bucket")[0] for key in found if "_bucket{" in key}
    series = {key.partition("{")[0] for key in found}
    assert len(names) > 1
    assert {f"{name}_{suffix}" for name in names for suffix in ("count", "sum")} <= series
    assert found["webhook_attempt_duration_seconds_sum"] == 1.241


def test_webhooks_by_state() -> None:
    columns = ({}, {"consecutive_failures": 9}, {"consecutive_failures": 10}, {"paused_at": timezone.now()})
    off = {"enabled": False, "disabled_reason": "gone", "consecutive_failures": 10}
    for each in (*columns, off):
        EndpointState.objects.filter(pk=make_endpoint().pk).update(**each)
    found = scrape()
    counts = {
        state: found[f"webhook_endpoints{{{state}}}"] for state in ("working", "failing", "paused", "off")
    }
    assert counts == {"working": 2, "failing": 1, "paused": 1, "off": 1}


def test_backlog_size_and_age(monkeypatch: pytest.MonkeyPatch) -> None:
    now = timezone.now()
    endpoint = make_endpoint()
    make_delivery(endpoint, due_at=now - timedelta(seconds=90))
    make_delivery(endpoint, due_at=now + timedelta(hours=1), priority=1)
    EndpointState.objects.update(due_at=now - timedelta(seconds=90))
    for index, tenant in enumerate(("a", "b", None)):
        columns = {"type": "x", "environment": "live", "occurred_at": now, "body": b"", "tenant_id": tenant}
        recorded_at = now - timedelta(seconds=10 * index)
        OutboxEntry.objects.create(event_id=f"evt_{index}", recorded_at=recorded_at, **columns)
    OutboxEntry.objects.create(event_id="evt_aside", set_aside_at=now, **columns)
    Job.objects.create(public_id="job_1", kind="recover", actor_kind="key", created_at=now)
    # A delay caused by the endpoint's own rate limit does not count.
    slow = make_endpoint(rate_limit={"per_second": 1, "burst": 1})
    make_delivery(slow, due_at=now - timedelta(hours=1), state="pending")
    EndpointState.objects.filter(pk=slow.pk).update(due_at=now - timedelta(hours=1))
    found = scrape()
    assert "webhook_tick_age_seconds" not in found
    assert found["webhook_deliveries_open"] == 3
    assert found["webhook_deliveries_due_age_seconds"] == pytest.approx(90, abs=30)
    assert found["webhook_outbox_undispatched{default}"] == 3
    assert found["webhook_outbox_undispatched_age_seconds{default}"] == pytest.approx(20, abs=15)
    assert found["webhook_outbox_set_aside{default}"] == found["webhook_jobs_open"] == 1
    monkeypatch.setattr(metrics, "MAX_COUNTED", 2)
    assert scrape()["webhook_outbox_undispatched{default}"] == 2


def test_unavailable_outbox_database_does_not_hide_other_metrics(
    monkeypatch: pytest.MonkeyPatch, settings
) -> None:
    settings.WEBHOOKS = {**settings.WEBHOOKS, "OUTBOX_DATABASES": ["default", "second"]}

    def count(rows: object) -> int:
        if rows.db == "second":  # type: ignore[attr-defined]
            raise OperationalError("gone")
        return 3

    monkeypatch.setattr(metrics, "_count_capped", count)
    found = scrape()
    assert found["webhook_outbox_undispatched{default}"] == 3
    assert "webhook_outbox_undispatched{second}" not in found


def expressions() -> Iterator[str]:
    """Yield every query in the alert rules and the dashboard."""
    for group in yaml.safe_load((FILES / "alerts.yml").read_text())["groups"]:
        for rule in group["rules"]:
            assert "record" in rule or rule["labels"]["severity"] in ("page", "ticket")
            yield rule["expr"]
    for panel in json.loads((FILES / "dashboard.json").read_text())["panels"]:
        yield from (target["expr"] for target in panel["targets"])


def test_dashboard_and_alert_rules_use_existing_metrics(settings) -> None:
    run_sweep("default")
    send_notifications()
    settings.WEBHOOKS = {**settings.WEBHOOKS, "ALERT_EMAILS": ["ops@shop.example"]}
    found = {name.partition("{")[0] for name in scrape()}
    queried = {name for each in expressions() for name in re.findall(r"\bwebhook_\w+", each)}
    assert queried <= found
    results = {
        value
        for each in expressions()
        for values in re.findall(r'result=~?"([^"]+)"', each)
        for value in values.split("|")
    }
    assert all(f"webhook_attempts_total{{{value}}}" in scrape() for value in results)
