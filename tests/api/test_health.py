"""The content, visibility and routing of endpoint status and health responses."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.support.api import rows
from tests.support.api.client import Api, errors
from webhooks_app.core.events.envelope import format_timestamp
from webhooks_app.models import EndpointState

pytestmark = pytest.mark.django_db

AT = timezone.now() - timedelta(minutes=10)
SOON = timezone.now() + timedelta(days=1)
INITIAL_HEALTH = {
    "enabled": True,
    "disabled_reason": None,
    "disabled_at": None,
    "paused": False,
    "breaker": {
        "state": "closed",
        "since": None,
        "reason": None,
        "next_probe_at": None,
        "successes": 0,
    },
    "consecutive_failures": 0,
    "is_working": False,
    "failing_since": None,
    "disable_progress": 0.0,
    "warnings": 0,
    "health_warning": None,
    "last_success_at": None,
    "last_failure_at": None,
    "polled_at": None,
    "latency_ms": None,
    "window": 4,
    "hold_until": None,
}
METRICS = {
    "cause": None,
    "undelivered": {
        **dict.fromkeys(("waiting", "retrying", "missed"), 0),
        **dict.fromkeys(("oldest_at", "stalled_since", "reason", "fixed_by")),
        "is_capped": False,
    },
    "ever_matched": False,
    "backlog_seconds": 0.0,
    "limited_by": None,
    "concurrency_hold": None,
    "waits": None,
    "success_rate": None,
    "latency": {"p50_ms": None, "p95_ms": None, "p99_ms": None},
    "recent_errors": [],
    "sample": {"attempts": 0, "since": None},
}


def test_the_health_of_a_new_webhook(mine: Api) -> None:
    row = rows.endpoint(description="books")
    body = mine.get(f"/webhooks/{row.public_id}/health").json()
    assert body == {"id": row.public_id, "name": "books", **INITIAL_HEALTH, **METRICS}


@pytest.mark.parametrize(("maximum", "shown"), [(1, 1), (3, 3), (7, 7), (8, 7)])
def test_concurrency_limit_is_capped_by_max_in_flight(mine: Api, maximum: int, shown: int) -> None:
    row = rows.endpoint(max_in_flight=maximum)
    EndpointState.objects.update(window=7)
    assert mine.get(f"/webhooks/{row.public_id}/health").json()["window"] == shown
    assert mine.get("/webhooks/health").json()["data"][0]["window"] == shown


def test_health_of_failing_webhook(mine: Api) -> None:
    row = rows.endpoint(policy="strict")
    EndpointState.objects.update(
        breaker="open",
        breaker_at=AT,
        breaker_error="timeout",
        probe_at=SOON,
        consecutive_failures=12,
        first_failure_at=AT,
        failing_from=AT,
        last_failure_at=AT,
        last_success_at=AT,
        warnings=1,
        health_warning="redirect",
        latency_ms=480,
        window=1,
        enabled=False,
        disabled_reason="failing",
        disabled_at=AT,
        paused_at=AT,
    )
    job = rows.delivery(row, due_at=AT)
    rows.attempt(row, job, created_at=AT)
    rows.attempt(row, job, number=2, created_at=AT, status="failed", error="timeout", duration_ms=15_000)
    rows.attempt(
        row, created_at=AT, status="failed", error="dns", detail="not_found", event_type="webhook.test"
    )
    body = mine.get(f"/webhooks/{row.public_id}/health").json()
    assert (body["enabled"], body["disabled_reason"]) == (False, "failing")
    assert (body["disabled_at"], body["paused"]) == (format_timestamp(AT), True)
    assert body["breaker"] == {
        "state": "open",
        "since": format_timestamp(AT),
        "reason": "timeout",
        "next_probe_at": format_timestamp(SOON),
        "successes": 0,
    }
    assert (body["consecutive_failures"], body["failing_since"]) == (12, format_timestamp(AT))
    assert body["ever_matched"]
    assert body["cause"] == {
        "code": "dns_not_found",
        "message": "x.hooks.test does not exist.",
        "fix": "Correct the endpoint's URL or the host's DNS records.",
        "fixed_by": "receiver",
    }
    assert (body["warnings"], body["health_warning"], body["window"]) == (1, "redirect", 1)
    assert (body["success_rate"], body["sample"]["attempts"]) == (0.5, 2)
    assert body["latency"] == {"p50_ms": 12, "p95_ms": 15_000, "p99_ms": 15_000}
    assert body["recent_errors"] == [{"code": "timeout", "count": 1, "last_at": format_timestamp(AT)}]
    assert 600 <= body["backlog_seconds"] < 86_400


def test_disable_progress_is_null_without_auto_disable(mine: Api) -> None:
    row = rows.endpoint(policy="quick")
    assert mine.get(f"/webhooks/{row.public_id}/health").json()["disable_progress"] is None


def test_the_status(mine: Api) -> None:
    row = rows.endpoint(description="books", ordering="fifo")
    EndpointState.objects.update(
        owner="node-1",
        owner_until=SOON,
        delivered=9,
        retried=3,
        failed=1,
        dead_lettered=1,
        last_success_at=AT,
        last_failure_at=AT,
        last_error="status_5xx",
        claims={"token": [SOON.timestamp(), 1]},
    )
    rows.delivery(row, due_at=AT)
    rows.delivery(row, due_at=SOON)
    body = mine.get(f"/webhooks/{row.public_id}/status").json()
    assert 600 <= body["lag"].pop("seconds") < 86_400
    assert body.pop("undelivered")["waiting"] == 2
    assert body == {
        "id": row.public_id,
        "name": "books",
        "ordering": "fifo",
        "delivering": True,
        "owner": "node-1",
        "delivered": 9,
        "retried": 3,
        "failed": 1,
        "dead_lettered": 1,
        "last_delivery_at": format_timestamp(AT),
        "last_error": {"at": format_timestamp(AT), "code": "status_5xx"},
        "lag": {"deliveries": 2, "more": False},
    }


def test_status_of_idle_webhook(mine: Api) -> None:
    row = rows.endpoint()
    EndpointState.objects.update(owner="node-1", owner_until=AT)
    body = mine.get(f"/webhooks/{row.public_id}/status").json()
    assert (body["delivering"], body["owner"], body["last_error"]) == (False, None, None)
    assert body["lag"] == {"deliveries": 0, "more": False, "seconds": 0.0}


def test_health_list(mine: Api) -> None:
    endpoints = [rows.endpoint(description=str(number)) for number in range(3)]
    rows.endpoint("b")
    body = mine.get("/webhooks/health").json()
    assert body["data"] == [
        {"id": row.public_id, "name": row.description, **INITIAL_HEALTH} for row in endpoints[::-1]
    ]
    assert body["next_cursor"] is None


def test_health_list_pagination(mine: Api) -> None:
    endpoints = [rows.endpoint().public_id for _ in range(5)]
    seen: list[str] = []
    query: dict[str, Any] = {"limit": 2}
    while True:
        body = mine.get("/webhooks/health", query).json()
        seen += [row["id"] for row in body["data"]]
        if body["next_cursor"] is None:
            break
        query["cursor"] = body["next_cursor"]
    assert seen == endpoints[::-1]


def test_health_list_rejects_webhook_list_cursor(mine: Api) -> None:
    for _ in range(2):
        rows.endpoint()
    cursor = mine.get("/webhooks", {"limit": 1}).json()["next_cursor"]
    assert "cursor" in errors(mine.get("/webhooks/health", {"limit": 1, "cursor": cursor}))


@pytest.mark.parametrize(
    ("scope", "theirs"),
    [
        ("tenant:a", {"a"}),
        ("tenant:d", set()),
        ("partner:p", {"a", "b"}),
        ("partner:q", {"c"}),
        ("platform", {"a", "b", "c"}),
    ],
)
def test_health_visibility_by_scope(api: Callable[..., Api], scope: str, theirs: set[str]) -> None:
    created = {name: rows.endpoint(name).public_id for name in ("a", "b", "c")}
    seen = {row["id"] for row in api(scope).get("/webhooks/health").json()["data"]}
    assert seen == {created[name] for name in theirs}


def test_health_list_filters_by_tenant(api: Callable[..., Api]) -> None:
    created = {name: rows.endpoint(name).public_id for name in ("a", "b")}
    body = api("partner:p").get("/webhooks/health", {"tenant_id": "b"}).json()
    assert [row["id"] for row in body["data"]] == [created["b"]]


def test_read_permission_is_necessary_and_sufficient(api: Callable[..., Api]) -> None:
    row = rows.endpoint()
    paths = ["/webhooks/health", f"/webhooks/{row.public_id}/health", f"/webhooks/{row.public_id}/status"]
    reader, writer = api(permissions=["webhooks:read"]), api(permissions=["events:write"])
    assert [reader.get(path).status_code for path in paths] == [200] * 3
    assert [writer.get(path).status_code for path in paths] == [403] * 3


@pytest.mark.parametrize("method", ["POST", "PATCH", "DELETE"])
def test_health_path_is_not_a_webhook_id(mine: Api, method: str) -> None:
    response = mine.send(method, "/webhooks/health", {})
    assert (response.status_code, response.json()["code"]) == (405, "method_not_allowed")


def test_health_requests_change_nothing(mine: Api) -> None:
    row = rows.endpoint()
    rows.delivery(row, due_at=AT)
    before = rows.snapshot()
    for path in (
        "/webhooks/health",
        f"/webhooks/{row.public_id}/health",
        f"/webhooks/{row.public_id}/status",
    ):
        mine.get(path)
    assert rows.snapshot() == before


def test_query_count_is_independent_of_webhook_count(mine: Api, django_assert_max_num_queries: Any) -> None:
    rows.endpoint()
    mine.get("/webhooks/health")
    with django_assert_max_num_queries(6) as few:
        mine.get("/webhooks/health")
    for _ in range(9):
        rows.endpoint()
    with django_assert_max_num_queries(6) as many:
        mine.get("/webhooks/health")
    assert len(few) == len(many)
