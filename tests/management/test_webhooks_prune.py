"""`webhooks_prune`: the counts on stdout, progress on stderr, exit code 3 when time runs out."""

from datetime import timedelta
from itertools import count

import pytest
from django.utils import timezone

from tests.support.actions.builders import make_attempt, make_delivery, make_endpoint, make_event
from tests.support.clocks import replace_time_function
from tests.support.commands import run
from webhooks_app.core.states import EXHAUSTED
from webhooks_app.models import Delivery

pytestmark = pytest.mark.django_db


@pytest.fixture
def old_deliveries():
    """Three deliveries that ended long ago."""
    row, long_ago = make_endpoint(), timezone.now() - timedelta(days=31)
    for _ in range(3):
        event = make_event(age=timedelta(days=32))
        make_attempt(make_delivery(row, event, state=EXHAUSTED, finished_at=long_ago))


def test_prints_deleted_counts(old_deliveries):
    result = run("webhooks_prune")
    assert (result.code, result.err) == (0, "")
    deleted = "deleted: 3 events, 3 deliveries, 3 attempts, 3 outbox, 0 payloads, 0 endpoints"
    others = (
        "idempotency, jobs, secrets, received, inbound, refused_records, receipts, portal_links, evidence, "
        "buckets, audit, statistics"
    )
    assert result.out == f"{deleted}, " + ", ".join(f"0 {name}" for name in others.split(", ")) + "\n"


def test_reports_progress(old_deliveries, monkeypatch):
    seconds = count(step=10)
    replace_time_function(monkeypatch, "monotonic", lambda: next(seconds))
    assert "2 deliveries" in run("webhooks_prune", "--batch", "1").err


def test_reports_reaching_the_time_limit(old_deliveries, monkeypatch):
    seconds = count()
    replace_time_function(monkeypatch, "monotonic", lambda: next(seconds))
    result = run("webhooks_prune", "--batch", "1", "--max-seconds", "1")
    assert result.code == 3
    assert "Run the command again" in result.fault
    assert 0 < Delivery.objects.count() < 3


def test_invalid_arguments():
    assert run("webhooks_prune", "--batch", "0").code == 1
