"""Scoping, filtering and grouping in GET /v1/stats."""

from collections.abc import Callable
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import Api, errors
from webhooks_app.core.events.envelope import format_timestamp
from webhooks_app.models import Endpoint, Statistic
from webhooks_app.ops import statistics

pytestmark = pytest.mark.django_db

HOUR = timezone.now().replace(minute=0, second=0, microsecond=0) - timedelta(hours=2)


def count(of: Endpoint, number: int, **values: object) -> None:
    named = {"at": HOUR, "event_type": "order.paid", "outcome": "delivered", "error": "", "http_status": 200}
    Statistic.objects.create(endpoint_id=of.pk, count=number, **{"latency": 12, **named, **values})


def test_the_attempts_of_the_last_day(mine: Api) -> None:
    row = rows.endpoint()
    count(row, 9)
    count(row, 1, outcome="failed", error="timeout", http_status=0)
    count(row, 5, at=HOUR - timedelta(days=2))
    body = mine.get("/stats").json()
    assert body["data"][0].pop("final_states")["delivered"] == body["data"][0]["delivered"]
    assert body == {
        "data": [
            {
                "at": None,
                "webhook_id": None,
                "tenant_id": None,
                "event_type": None,
                "http_status": None,
                "error": None,
                "attempts": 10,
                "delivered": 9,
                "retried": 0,
                "failed": 1,
                "latency": {"p50_ms": 64, "p95_ms": 64, "p99_ms": 64},
            }
        ],
        "next_cursor": None,
    }


def test_grouping_and_filtering(mine: Api) -> None:
    first, second = rows.endpoint(), rows.endpoint()
    count(first, 1)
    count(first, 2, event_type="order.sent")
    count(second, 4)
    params = {"interval": "hour", "group_by": "webhook, event_type"}
    found = mine.get("/stats", params).json()["data"]
    assert [(each["at"], each["webhook_id"], each["event_type"], each["attempts"]) for each in found] == [
        (format_timestamp(HOUR), second.public_id, "order.paid", 4),
        (format_timestamp(HOUR), first.public_id, "order.sent", 2),
        (format_timestamp(HOUR), first.public_id, "order.paid", 1),
    ]
    [only] = mine.get("/stats", {"webhook_id": first.public_id, "event_type": "order.sent"}).json()["data"]
    assert only["attempts"] == 2


def test_others_are_not_counted(mine: Api, api: Callable[..., Api]) -> None:
    count(rows.endpoint("b"), 3)
    foreign = rows.endpoint("b")
    assert mine.get("/stats").json()["data"] == []
    assert mine.get("/stats", {"webhook_id": foreign.public_id}).status_code == 404


def test_response_size_is_bounded(mine: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that requests megabytes and does not read them would block a web server thread."""
    monkeypatch.setattr(statistics, "MAX_GROUPS", 2)
    row = rows.endpoint()
    for number in range(3):
        count(row, 1, event_type=f"order.n{number}")
    assert "choose a shorter range" in errors(mine.get("/stats", {"group_by": "event_type"}))["since"]
    assert mine.get("/stats").json()["data"][0]["attempts"] == 3


def test_invalid_queries(mine: Api) -> None:
    now = format_timestamp(timezone.now())
    assert errors(mine.get("/stats", {"group_by": "url"})) == {
        "group_by": "url is not one of webhook, tenant, event_type, http_status, error."
    }
    assert "until" in errors(mine.get("/stats", {"since": now, "until": now}))
    assert "interval" in errors(mine.get("/stats", {"interval": "second"}))
