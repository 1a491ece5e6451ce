"""Endpoint actions show a form on GET, run on POST and report the result."""

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth import get_user_model
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import list_url, page_url, verb_url
from webhooks_app import conf
from webhooks_app.actions.access import quotas
from webhooks_app.models import Attempt, AuditEntry, Delivery, EndpointState
from webhooks_app.pages.texts import format_milliseconds

pytestmark = pytest.mark.django_db


def page_messages(response: Any) -> list[str]:
    """Return the messages of a page."""
    return [str(message) for message in response.context["messages"]]


def test_send_test_reports_the_result(boss: Client) -> None:
    endpoint = rows.endpoint()
    url = verb_url(endpoint.pk, "test")
    assert boss.get(url).status_code == 200
    assert not Attempt.objects.exists()
    response = boss.post(url, follow=True)
    # No server is listening on the local HTTPS port.
    [attempt] = Attempt.objects.all()
    assert (attempt.trigger, attempt.error) == ("test", "connect")
    [message] = page_messages(response)
    duration = format_milliseconds(attempt.duration_ms)
    assert message.startswith(f"Test failed: no response after {duration} (connect). <a ")
    assert LogEntry.objects.get().change_message == "Send test event"


def test_too_many_concurrent_tests_show_an_error(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    endpoint = rows.endpoint()
    monkeypatch.setattr(quotas._slots._slot_owners, "present", [None] * conf.current().MAX_WAITING_REQUESTS)
    [message] = boss.post(verb_url(endpoint.pk, "test")).context["form"].non_field_errors()
    assert message.endswith("Retry the request in 1 s.")
    assert not Attempt.objects.exists()


def test_send_test_from_the_changelist(boss: Client) -> None:
    endpoints = [rows.endpoint() for _ in range(6)]
    sent = {"action": "test_selected", "_selected_action": [each.pk for each in endpoints[:2]]}
    messages = page_messages(boss.post(list_url("endpoint"), sent, follow=True))
    assert [": failed: no response" in line for line in messages] == [True, True]
    assert Attempt.objects.count() == 2
    sent["_selected_action"] = [each.pk for each in endpoints]
    assert page_messages(boss.post(list_url("endpoint"), sent, follow=True)) == ["Select at most 5 items."]
    assert Attempt.objects.count() == 2


def test_replay_time_range(boss: Client) -> None:
    endpoint, timestamp = rows.endpoint(), timezone.now() - timedelta(hours=1)
    about = rows.event(occurred_at=timestamp, recorded_at=timestamp)
    job = rows.delivery(endpoint, about, state="exhausted", finished_at=timestamp)
    url = verb_url(endpoint.pk, "replay")
    sent = {
        "since": (timestamp - timedelta(hours=1)).strftime("%Y-%m-%d %H:%M:%S"),
        "status": "dead",
        "confirmed": "yes",
    }
    response = boss.post(url, sent, follow=True)
    assert page_messages(response) == ["Queued deliveries: 1."]
    job.refresh_from_db()
    assert job.state == "pending"
    assert AuditEntry.objects.latest("id").action == "webhook.replayed"


def test_action_error_is_shown_on_the_page(boss: Client) -> None:
    endpoint = rows.endpoint()
    EndpointState.objects.update(enabled=False)
    response = boss.post(verb_url(endpoint.pk, "replay"), {"since": "2026-10-01 00:00:00"})
    assert response.status_code == 200
    assert "the endpoint is disabled" in response.content.decode()
    assert not Delivery.objects.exists()


def test_time_range_requires_a_start(boss: Client) -> None:
    response = boss.post(verb_url(rows.endpoint().pk, "replay"), {"since": "", "until": "soon"})
    assert set(response.context["form"].errors) == {"since", "until"}


def test_pages_need_the_csrf_token() -> None:
    endpoint = rows.endpoint()
    client = Client(enforce_csrf_checks=True)
    client.force_login(get_user_model().objects.create_superuser("boss", "", "x"))
    for url in (verb_url(endpoint.pk, "rotate-secret"), page_url("endpoint", endpoint.pk)):
        assert client.post(url, {"overlap_hours": "0"}).status_code == 403


def test_page_links_to_related_lists(boss: Client) -> None:
    endpoint = rows.endpoint()
    html = boss.get(page_url("endpoint", endpoint.pk)).content.decode()
    for model in ("delivery", "auditentry"):
        assert f'href="{list_url(model)}?q={endpoint.public_id}"' in html
    for verb in ("test", "recover", "replay", "cancel-open", "rotate-secret", "disable"):
        assert f'href="{verb_url(endpoint.pk, verb)}"' in html
