"""The admin shows endpoint health, and a stale form does not overwrite it."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, listed, page_url, settings_url
from webhooks_app.models import AuditEntry, Endpoint, EndpointState

pytestmark = pytest.mark.django_db

AT = datetime(2026, 10, 1, 12, 30, 15, tzinfo=UTC)
FAILING_STATE = {
    "breaker": "open",
    "breaker_at": AT,
    "breaker_error": "timeout",
    "breaker_successes": 1,
    "probe_at": AT + timedelta(seconds=30),
    "probe_until": AT + timedelta(seconds=60),
    "consecutive_failures": 31,
    "first_failure_at": AT,
    "last_failure_at": AT,
    "failing_from": AT,
    "warnings": 1,
    "health_warning": "redirect",
    "last_error": "timeout",
    "latency_ms": 480,
    "window": 1,
    "delivered": 1204,
    "retried": 3,
    "failed": 2,
    "dead_lettered": 5,
    "owner": "node-1-3f2a9c1b",
    "owner_until": timezone.now() + timedelta(days=1),
}
COUNTS = (
    "<div>Successful attempts: {}</div><div>Failed attempts that were retried: {}</div>"
    "<div>Failed attempts that were not retried: {}</div>"
    "<div>Deliveries that finished without success: {}</div>"
)


def failing_endpoint(**values: Any) -> Endpoint:
    """An endpoint with the state that repeated failures produce."""
    endpoint = rows.endpoint(policy="exponential")
    EndpointState.objects.filter(pk=endpoint.pk).update(**{**FAILING_STATE, **values})
    return endpoint


def text(client: Client, url: str) -> str:
    return client.get(url).content.decode()


def test_a_page_says_that_no_event_has_ever_matched(boss: Client) -> None:
    endpoint = rows.endpoint(events=["order.payed"])
    assert "none yet: check the event types" in text(boss, settings_url(endpoint.pk))
    rows.delivery(endpoint)
    assert "none yet: check the event types" not in text(boss, settings_url(endpoint.pk))


def test_page_shows_all_health_fields(boss: Client) -> None:
    endpoint = failing_endpoint()
    now = timezone.now()
    job = rows.delivery(endpoint, due_at=now - timedelta(seconds=100))
    rows.attempt(job, created_at=now, error="timeout", duration_ms=15_000)
    rows.attempt(job, created_at=now, number=2, status="succeeded", error="", duration_ms=40)
    page = text(boss, settings_url(endpoint.pk))
    for expected_text in (
        "open: timeout",
        "since 2026-10-01 12:30",
        "next probe 2026-10-01 12:30:45",
        "consecutive successes: 1",
        "failure warnings: 1, redirect",
        "not applicable under this policy",
        "50.0% of 2 since",
        "now 480 ms, p50 40 ms, p95 15 s, p99 15 s",
        "1× timeout, ",
        "node-1-3f2a9c1b",
        "1, due for 1",
        COUNTS.format("1,204", 3, 2, 5),
        "timeout, 2026-10-01 12:30",
    ):
        assert expected_text in page, expected_text


def test_the_page_of_a_new_endpoint(boss: Client) -> None:
    page = text(boss, settings_url(rows.endpoint().pk))
    for expected_text in ("closed", COUNTS.format(0, 0, 0, 0), "0%"):
        assert expected_text in page, expected_text


def test_a_half_open_breaker(boss: Client) -> None:
    page = text(boss, settings_url(failing_endpoint(breaker="half_open", probe_at=None).pk))
    for expected_text in ("half-open: timeout", "since 2026-10-01 12:30", "consecutive successes: 1"):
        assert expected_text in page, expected_text
    assert "next probe" not in page


def test_page_query_count(boss: Client, django_assert_max_num_queries: Any) -> None:
    url = settings_url(failing_endpoint().pk)
    boss.get(url)
    # The session, user, endpoint, secrets, health data, statistics and database time.
    with django_assert_max_num_queries(18):
        boss.get(url)


@pytest.mark.parametrize("closed", [{"disabled_reason": "failing"}, {"disabled_reason": "gone"}])
def test_stale_form_does_not_enable_endpoint_or_overwrite_health(
    boss: Client, closed: dict[str, str]
) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    opened = fields_of(text(boss, url), description="for the night job")
    assert opened["enabled"] == "on"
    EndpointState.objects.update(**FAILING_STATE, **closed, enabled=False, disabled_at=AT, generation=7)
    before = EndpointState.objects.values().get()
    assert boss.post(url, opened).status_code == 302
    assert EndpointState.objects.values().get() == before
    endpoint.refresh_from_db()
    assert endpoint.description == "for the night job"
    assert AuditEntry.objects.latest("id").action == "webhook.updated"


def test_disabling_in_a_stale_form_keeps_the_automatic_reason(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = settings_url(endpoint.pk)
    opened = fields_of(text(boss, url))
    del opened["enabled"]
    EndpointState.objects.update(enabled=False, disabled_reason="failing", disabled_at=AT)
    response = boss.post(url, opened)
    assert response.status_code == 302
    assert EndpointState.objects.get().disabled_reason == "failing"


@pytest.mark.parametrize(
    "action",
    [
        "webhook.breaker_opened",
        "webhook.breaker_half_opened",
        "webhook.breaker_closed",
        "webhook.warned",
        "webhook.recovered",
    ],
)
def test_automatic_changes_appear_in_the_audit_log(boss: Client, action: str) -> None:
    endpoint = rows.endpoint()
    entry = AuditEntry.objects.create(
        public_id="aud_01M8N0FP2Q136B496AJ9N55VBT",
        action=action,
        actor_kind="system",
        actor_id="deliveries",
        target_type="webhook",
        target_id=endpoint.public_id,
        tenant_id="acme",
        details={"reason": "timeout"},
        created_at=AT,
    )
    assert listed(boss, "auditentry", q=endpoint.public_id)[0] == entry.pk
    assert action.replace("webhook.", "Endpoint ").replace("_", " ") in text(boss, list_url("auditentry"))
    assert "timeout" in text(boss, page_url("auditentry", entry.pk))


@pytest.mark.parametrize(("maximum", "shown"), [(3, 3), (8, 7)])
def test_concurrency_limit_is_capped_by_max_in_flight(boss: Client, maximum: int, shown: int) -> None:
    endpoint = failing_endpoint(window=7)
    Endpoint.objects.update(max_in_flight=maximum)
    page = re.sub(r"<[^>]*>|\s+", " ", text(boss, settings_url(endpoint.pk)))
    assert re.search(rf"Concurrency limit: +{shown} ", page)
