"""The overview lists current problems first, with the customer, the cause and the available actions."""

import re
from collections.abc import Callable

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from tests.support.api.rows import attempt
from tests.support.pages import rows
from tests.support.pages.admin import page_url
from webhooks_app.actions.access.actor import operator
from webhooks_app.actions.endpoints.lifecycle import ignore
from webhooks_app.models import Endpoint, PipelineLock
from webhooks_app.ops.undelivered import counts

from .overview import HOUR, NOW, PAGE, lose, state, text

pytestmark = pytest.mark.django_db


@pytest.fixture
def failing() -> Endpoint:
    row = rows.endpoint(description="Order sync")
    state(row, consecutive_failures=7, first_failure_at=NOW - HOUR, last_error="status_5xx")
    attempt(row, status="failed", error="status_5xx", http_status=500)
    lose(row, 2)
    return row


def test_failing_endpoint_is_shown_first(boss: Client, failing: Endpoint) -> None:
    page_text = text(boss)
    assert "1 of 1 endpoints is failing" in page_text
    assert "acme · Order sync acme's server returned 500 Internal Server Error." in page_text
    assert "2 missed since" in page_text
    assert "Send test event" in page_text
    assert "Recover 2" in page_text


def test_failure_count_limit_applies_per_endpoint(
    boss: Client, failing: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    state(failing, consecutive_failures=0, last_success_at=NOW, last_failure_at=NOW - HOUR)
    other = rows.endpoint(description="Flood")
    lose(other, 5)
    monkeypatch.setattr(counts, "MAX_COUNTED", 3)
    page_text = text(boss)
    assert "Recover 2" in page_text
    assert "Recover 3" in page_text


def test_one_customer_cannot_fill_the_issue_list(boss: Client, failing: Endpoint) -> None:
    for number in range(7):
        state(
            rows.endpoint(description=f"Old {number}"),
            consecutive_failures=9,
            first_failure_at=NOW - 9 * HOUR,
        )
    state(rows.endpoint(tenant_id="birch"), consecutive_failures=1, first_failure_at=NOW)
    state(failing, consecutive_failures=0, last_success_at=NOW, last_failure_at=NOW - HOUR)
    page_text = text(boss)
    assert "birch · " in page_text
    assert "Order sync Working again" in page_text
    assert len(set(re.findall(r"acme · Old \d", page_text))) == 3


def test_fixed_endpoint_offers_recovery(boss: Client, failing: Endpoint) -> None:
    state(failing, consecutive_failures=0, last_success_at=NOW, last_failure_at=NOW - HOUR)
    page = boss.get(PAGE).content.decode()
    assert "Some events were missed" in page
    [link] = re.findall(r'href="([^"]+/do/recover/[^"]*)"', page)
    assert "Recover events" in text(boss, link.replace("&amp;", "&"))


def test_successful_test_marks_endpoint_as_unconfirmed(boss: Client, failing: Endpoint) -> None:
    state(failing, last_failure_at=NOW - HOUR, tested_at=NOW)
    assert "Order sync Unconfirmed A test succeeded" in text(boss)
    state(failing, last_failure_at=NOW + HOUR)
    assert "1 of 1 endpoints is failing" in text(boss)


def test_ignored_endpoint_reappears_after_a_new_outage(boss: Client, failing: Endpoint) -> None:
    page = boss.get(PAGE).content.decode()
    [button] = re.findall(r'action="([^"]+/do/ignore/)"', page)
    assert boss.post(button, follow=True).redirect_chain[-1][0] == PAGE
    page_text = text(boss)
    assert "No other endpoints are failing" in page_text
    assert "1 ignored" in page_text
    assert "Send test event" not in page_text
    page = boss.get(page_url("endpoint", failing.pk)).content.decode()
    assert "Ignored, but failing" in page
    [button] = re.findall(r'action="([^"]+/do/show/)"', page)
    boss.post(button)
    assert "Send test event" in text(boss)
    ignore(operator("command", "c"), failing)
    state(failing, consecutive_failures=0, last_success_at=NOW)
    assert "Recover" not in text(boss).replace("Recover everyone", "")
    state(failing, consecutive_failures=1, first_failure_at=timezone.now() + HOUR)
    assert "Send test event" in text(boss)


def test_paused_and_disabled_endpoints_are_counted(boss: Client) -> None:
    state(rows.endpoint(), paused_at=NOW)
    state(rows.endpoint(), enabled=False)
    page_text = text(boss)
    assert "No other endpoints are failing" in page_text
    assert "1 paused 1 disabled" in page_text


def test_recovery_excludes_events_older_than_the_endpoint(boss: Client) -> None:
    before = rows.event(fanned_out_at=NOW, occurred_at=NOW - HOUR)
    row = rows.endpoint()
    Endpoint.objects.filter(pk=row.pk).update(created_at=NOW)
    page_text = text(boss, reverse("admin:webhooks_app_endpoint_verb", args=[row.pk, "recover"]))
    assert "Since the endpoint was added" in page_text
    assert "No missed events" in page_text
    assert "Last 24 hours" not in page_text
    assert before.pk


def test_overview_without_problems(boss: Client) -> None:
    endpoint = rows.endpoint()
    PipelineLock.objects.create(name="tick", value=int(timezone.now().timestamp()))
    assert "No endpoints are failing" in text(boss)
    state(endpoint, last_success_at=NOW)
    page_text = text(boss)
    assert "No endpoints are failing" in page_text
    assert "No problem was found in this installation." in page_text
    assert "without delay" not in page_text
    assert "Send test event" not in page_text


def test_missing_workers_are_reported(boss: Client) -> None:
    state(rows.endpoint(), next_at=NOW - HOUR)
    page_text = text(boss)
    assert "no worker has claimed them" in page_text
    assert "Periodic sweep: no worker has run it yet" in page_text
    assert page_text.index("Deliveries are delayed") < page_text.index("Delivered in 24 h")


def test_query_count(boss: Client, django_assert_max_num_queries: Callable[..., object]) -> None:
    for number in range(8):
        row = rows.endpoint(description=str(number))
        state(row, consecutive_failures=number + 1, first_failure_at=NOW - number * HOUR, last_error="dns")
    with django_assert_max_num_queries(41):  # This includes Django's session and user queries.
        assert "8 of 8 endpoints are failing" in text(boss)


def test_read_only_user_has_no_buttons(staff: Callable[..., Client], failing: Endpoint) -> None:
    page_text = text(staff("view_endpoint"))
    assert "acme · Order sync" in page_text
    assert "Recover 2" not in page_text
    assert "Running jobs" not in page_text


def test_user_without_endpoint_permission_gets_the_default_index(
    staff: Callable[..., Client], failing: Endpoint
) -> None:
    page_text = text(staff("view_tenant"))
    assert "Tenants" in page_text
    assert "Order sync" not in page_text


def test_untrusted_names_are_escaped(boss: Client) -> None:
    row = rows.endpoint(description="<script>alert(1)</script>\u202eevil")
    state(row, consecutive_failures=1, first_failure_at=NOW, last_error="timeout")
    page = boss.get(PAGE).content.decode()
    assert "<script>alert" not in page
    assert "\u202e" not in page


@pytest.mark.slow
@pytest.mark.parametrize(
    ("label", "values"),
    [
        ("not polled", {"health_warning": "not_polled"}),
        ("suspended", {"held_from": NOW}),
        ("paused", {"held_from": NOW, "paused_at": NOW}),
        ("disabled", {"enabled": False, "disabled_at": NOW}),
        ("ignored", {"consecutive_failures": 1, "first_failure_at": NOW, "ignored_at": NOW}),
    ],
)
def test_endpoints_that_receive_nothing_are_counted_apart(boss: Client, label: str, values: dict) -> None:
    endpoint = rows.endpoint()
    state(endpoint, last_success_at=NOW, **values)
    assert "No other endpoints are failing" in text(boss)
    state(rows.endpoint(), consecutive_failures=1, first_failure_at=NOW)
    ((url, link_text),) = re.findall(r'<a href="([^"]*state=\w+)">(1 [a-z ]+)</a>', boss.get(PAGE).text)
    assert link_text == f"1 {label}"
    assert list(boss.get(url).context["cl"].result_list) == [endpoint]
    assert f"{label} 1" in text(boss, url).lower()
