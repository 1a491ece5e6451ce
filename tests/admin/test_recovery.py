"""Recovery in the admin: single deliveries, whole endpoints, and the jobs."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, missed_url, page_url, settings_url, verb_url
from tests.support.pipeline.fake_responses import fake_exchange
from webhooks_app.actions.jobs.bulk_retry import bulk_retry
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.core.states import AttemptResult
from webhooks_app.destinations.base import SentRequest
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState, Event, Job
from webhooks_app.ops import recovered as after
from webhooks_app.pipeline.sending import send
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db


def page_messages(response: Any) -> list[str]:
    return [str(message) for message in response.context["messages"]]


def job(**fields: Any) -> Delivery:
    # The extra second keeps this time apart from the start of the preset "Last hour".
    timestamp = timezone.now() - timedelta(hours=1, seconds=1)
    about = rows.event(occurred_at=timestamp, recorded_at=timestamp, fanned_out_at=timestamp)
    return rows.delivery(rows.endpoint(), about, created_at=timestamp, occurred_at=timestamp, **fields)


def chosen(action: str, *deliveries: Delivery) -> dict[str, Any]:
    return {"action": action, "_selected_action": [each.pk for each in deliveries]}


def test_resend_makes_one_attempt(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    result = AttemptResult(http_status=200, duration_ms=7)
    monkeypatch.setattr(send.https, "exchange", fake_exchange(SentRequest(result, signature="v1,x")))
    row = job(state="exhausted", finished_at=timezone.now())
    response = boss.post(list_url("delivery"), chosen("send_once", row), follow=True)
    assert page_messages(response) == [f"delivery {row.public_id}: succeeded: HTTP status 200 after 7 ms."]
    row.refresh_from_db()
    assert row.state == "delivered"
    many = [job() for _ in range(6)]
    assert (
        "at most 5"
        in page_messages(boss.post(list_url("delivery"), chosen("send_once", *many), follow=True))[0]
    )


def test_cancel_action_reports_errors(boss: Client) -> None:
    waiting, ended = job(due_at=timezone.now()), job(state="exhausted", finished_at=timezone.now())
    response = boss.post(list_url("delivery"), chosen("cancel_selected", waiting, ended), follow=True)
    assert "Action completed for 1 item." in page_messages(response)
    assert any("has already finished" in line for line in page_messages(response))
    assert AuditEntry.objects.filter(action="delivery.cancelled").count() == 1


def test_an_endpoint_is_recovered(boss: Client) -> None:
    row = job(state="exhausted", finished_at=timezone.now())
    Endpoint.objects.update(created_at=timezone.now() - timedelta(days=2))
    row.occurred_at -= timedelta(minutes=5)  # Presets that start in the same second are combined.
    for model in (Delivery, Event):
        model.objects.update(occurred_at=row.occurred_at)
    url = verb_url(row.endpoint_id, "recover")
    since = (timezone.now() - timedelta(days=1)).strftime("%Y-%m-%d %H:%M:%S")
    assert boss.get(url, {"since": since}).context["form"]["since"].value() == since
    counted = boss.post(url, {"since": since})
    page = counted.content.decode()
    assert "Selected deliveries: 1." in page
    assert f"Since: {since}" in page
    assert not Job.objects.exists()
    response = boss.post(url, fields_of(page), follow=True)
    created = Job.objects.get()
    assert response.redirect_chain[-1][0] == page_url("job", created.pk)
    assert "0 of 1 queued" in response.content.decode()
    run_jobs()
    row.refresh_from_db()
    assert row.state == "pending"
    assert "No deliveries match your selection." in boss.post(url, {"since": since}).content.decode()
    EndpointState.objects.update(enabled=False)
    for confirmed in ({}, {"confirmed": "yes"}):
        assert "the endpoint is disabled" in boss.post(url, {"since": since, **confirmed}).content.decode()
    assert Job.objects.count() == 1


def test_recovery_job_shows_delivery_outcomes(
    boss: Client, staff: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    rows_ = [job(state="exhausted", finished_at=timezone.now()) for _ in range(4)]
    endpoint = rows_[0].endpoint
    Delivery.objects.update(endpoint=endpoint)
    started_at = recover(rows.OPERATOR, endpoint, since=timezone.now() - timedelta(days=1))
    url = page_url("job", started_at.pk)
    assert "0 of 4 queued" in boss.get(url).content.decode()
    run_jobs()
    page = boss.get(url).content.decode()
    assert "0 of 4 delivered" in page
    assert "4 still to be sent" in page
    states: list[dict[str, Any]] = [{"state": "delivered"}, {"step": 1}, {"state": "exhausted"}]
    for row, values in zip(rows_, [*states, {"state": "cancelled"}], strict=True):
        Delivery.objects.filter(pk=row.pk).update(**values)
    page = boss.get(url).content.decode()
    expected_texts = (
        "1 of 4 delivered",
        "1 delivery failed again",
        "1 failed and is being retried",
        "1 canceled",
    )
    assert [text for text in expected_texts if text not in page] == []
    assert f"?q={endpoint.public_id}&amp;state=failed" in page
    assert "view failed deliveries" not in staff("view_job").get(url).content.decode()
    monkeypatch.setattr(after, "MAX_SCANNED_DELIVERIES", 2)
    assert "At least 1 of 4 delivered" in boss.get(url).content.decode()
    Delivery.objects.filter(pk=rows_[0].pk).update(started_at=timezone.now())
    monkeypatch.undo()
    assert "1 replayed later" in boss.get(url).content.decode()


def test_recovery_presets(boss: Client) -> None:
    row = job(state="exhausted", finished_at=timezone.now())
    Endpoint.objects.update(created_at=timezone.now() - timedelta(days=2))
    url = verb_url(row.endpoint_id, "recover")
    page = boss.get(url).content.decode()
    assert "The last delivery to this endpoint failed" not in page
    assert "Recover 1<" in page[page.index("Since the first missed event") : page.index("Last hour")]
    assert page.count("Recover 1<") == 1, "the last 24 hours have the same event, and the last hour has none"
    preset = page[page.index("Since the first missed event") :]
    response = boss.post(url, fields_of(preset[: preset.index("</form>")]), follow=True)
    assert response.redirect_chain[-1][0] == page_url("job", Job.objects.get().pk)
    started_at = row.occurred_at + timedelta(seconds=5)
    EndpointState.objects.update(consecutive_failures=3, first_failure_at=started_at)
    page = boss.get(url).content.decode()
    assert "Recover 1<" in page[page.index("Since the first failure") : page.index("Last hour")]
    assert "The last delivery to this endpoint failed" in page


def test_pages_and_forms_have_one_time_zone_and_name_it(boss: Client, settings: Any) -> None:
    """A time shown in a list can be entered in a form."""
    settings.TIME_ZONE = "Asia/Tokyo"
    at = timezone.now().replace(microsecond=0) - timedelta(hours=1)
    row = job(state="exhausted", finished_at=at)
    Event.objects.update(occurred_at=at)
    EndpointState.objects.update(breaker="open", breaker_at=at, paused_at=at)
    there = at.astimezone(ZoneInfo("Asia/Tokyo"))
    recover, minute = verb_url(row.endpoint_id, "recover"), f"{there:%Y-%m-%d %H:%M}"
    pages = [settings_url(row.endpoint_id), missed_url(row.endpoint_id)]
    for url in pages:
        assert minute in boss.get(url).content.decode(), url
    for url in (*pages, list_url("endpoint"), recover, list_url("delivery"), page_url("delivery", row.pk)):
        assert "in the time zone Asia/Tokyo" in boss.get(url).content.decode(), url
    for seconds, expected_text in (
        (0, "Selected deliveries: 1."),
        (1, "No deliveries match your selection."),
    ):
        since = f"{there + timedelta(seconds=seconds):%Y-%m-%d %H:%M:%S}"
        page = boss.post(recover, {"since": since}).content.decode()
        assert expected_text in page
        assert f"Since: {since}" in page


@pytest.mark.parametrize("since", ["9999-12-31T23:59:59-23:59", "0001-01-01T00:00:00+23:59"])
def test_out_of_range_times_are_rejected(boss: Client, since: str) -> None:
    response = boss.post(verb_url(job().endpoint_id, "recover"), {"since": since})
    assert "Enter a valid date/time." in response.content.decode()


def test_cancel_pending_deliveries(boss: Client) -> None:
    row = job(due_at=timezone.now())
    response = boss.post(verb_url(row.endpoint_id, "cancel-open"), follow=True)
    assert page_messages(response) == ["Canceled deliveries: 1."]
    assert Delivery.objects.get().state == "cancelled"


def test_jobs_are_shown_and_cancelled(boss: Client) -> None:
    created = bulk_retry(rows.OPERATOR)
    assert created.public_id in boss.get(list_url("job")).content.decode()
    assert "bulk_retry" in boss.get(page_url("job", created.pk)).content.decode()
    chosen_jobs = {"action": "cancel_selected", "_selected_action": [created.pk]}
    assert page_messages(boss.post(list_url("job"), chosen_jobs, follow=True)) == [
        "Action completed for 1 item."
    ]
    Job.objects.update(state="failed", error="webhook_disabled")
    assert (
        "The job stopped: the endpoint is disabled." in boss.get(page_url("job", created.pk)).content.decode()
    )
    Job.objects.update(state="succeeded")
    assert "has already finished" in page_messages(boss.post(list_url("job"), chosen_jobs, follow=True))[0]


@pytest.mark.parametrize("action", ["send_once", "cancel_selected"])
def test_read_only_user_cannot_run_actions(staff: Callable[..., Client], action: str) -> None:
    row = job(due_at=timezone.now())
    staff("view_delivery").post(list_url("delivery"), chosen(action, row))
    row.refresh_from_db()
    assert (row.state, row.attempts) == ("pending", 0)


def test_replayed_event_links_to_its_original(boss: Client) -> None:
    original = rows.event()
    copy = rows.event(replay_of=original.pk)
    assert original.public_id in boss.get(page_url("event", copy.pk)).content.decode()
    assert "(replay)" in boss.get(list_url("event"), {"q": copy.public_id}).content.decode()
    original.delete()
    assert boss.get(page_url("event", copy.pk)).status_code == 200
