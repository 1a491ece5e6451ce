"""The bulk retry page counts the matching deliveries, asks for confirmation and starts a job."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, listed, page_url, retry_url
from webhooks_app.actions.jobs import job as jobs
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState, Job
from webhooks_app.worker.jobs import run_jobs

pytestmark = pytest.mark.django_db

CONFIRMED = {"confirmed": "yes"}


def dead(row: Endpoint, **values: Any) -> Delivery:
    timestamp = timezone.now() - timedelta(hours=1)
    about = rows.event(occurred_at=timestamp, recorded_at=timestamp, fanned_out_at=timestamp)
    values = {"state": "exhausted", "last_error": "timeout", "finished_at": timezone.now(), **values}
    return rows.delivery(row, about, created_at=timestamp, occurred_at=timestamp, **values)


def page_messages(response: Any) -> list[str]:
    return [str(message) for message in response.context["messages"]]


def text(response: Any) -> str:
    assert response.status_code == 200
    content: str = response.content.decode()
    return content


def test_count_confirm_and_start_job(boss: Client) -> None:
    mine, other = rows.endpoint(), rows.endpoint()
    wanted = [dead(mine), dead(mine)]
    left = [dead(mine, last_error="tls"), dead(mine, state="cancelled"), dead(other)]
    query = {"q": mine.public_id, "state": "failed", "last_error": "timeout"}
    assert listed(boss, "delivery", **query) == [each.pk for each in reversed(wanted)]
    page = text(boss.get(list_url("delivery"), query))
    assert f'href="{retry_url()}?' in page
    form = text(boss.get(retry_url(), query))
    assert "up to 1,000,000" in form
    sent = fields_of(form)
    assert (sent["webhook_id"], sent["status"], sent["error"]) == (mine.public_id, "", "timeout")
    counted = text(boss.post(retry_url(), sent))
    assert "Selected deliveries: 2." in counted
    one = text(boss.post(retry_url(), {**sent, "webhook_id": other.public_id}))
    assert "Selected deliveries: 1." in one
    assert not Job.objects.exists()
    response = boss.post(retry_url(), fields_of(counted), follow=True)
    job = Job.objects.get()
    assert response.redirect_chain[-1][0] == page_url("job", job.pk)
    assert "0 of 2 queued" in text(response)
    assert AuditEntry.objects.latest("id").action == "deliveries.retry_begun"
    run_jobs()
    states = dict(Delivery.objects.values_list("pk", "state"))
    assert {states[each.pk] for each in wanted} == {"pending"}
    assert all(states[each.pk] == each.state for each in left)


def test_changelist_link_includes_its_filters(boss: Client) -> None:
    mine = rows.endpoint()
    query = {"q": mine.public_id, "state": "cancelled", "last_error": "timeout"}
    page = text(boss.get(list_url("delivery"), query))
    begin = page.index(f'href="{retry_url()}?') + len('href="')
    url = page[begin : page.index('"', begin)].replace("&amp;", "&")
    initial = boss.get(url).context["form"].initial
    assert initial == {"webhook_id": mine.public_id, "status": "cancelled", "error": "timeout"}


def test_empty_selection_cannot_be_confirmed(boss: Client) -> None:
    dead(rows.endpoint(), state="cancelled")
    page = text(boss.post(retry_url(), {}))
    assert "No deliveries match your selection." in page
    assert 'name="confirmed"' not in page


@pytest.mark.parametrize(
    ("query", "initial", "warned"),
    [
        ({}, {}, ""),
        ({"state": "retrying"}, {"status": "failed"}, ""),
        ({"state": "failed"}, {}, ""),
        ({"state": "held"}, {}, "cannot be recovered in bulk"),
        ({"state": "failed", "period": "24h"}, {}, "period filter does not apply"),
        ({"state": "cancelled"}, {"status": "cancelled"}, ""),
        ({"state": "delivered"}, {}, "Delivered events cannot be recovered"),
        ({"q": "evt_1", "last_error": "tls"}, {"error": "tls"}, "search does not apply"),
        ({"state": "'; --", "last_error": "<b>", "q": "\x00"}, {}, "search does not apply"),
    ],
)
def test_supported_filters_are_prefilled(
    boss: Client, query: dict[str, str], initial: dict[str, str], warned: str
) -> None:
    response = boss.get(retry_url(), query)
    assert response.context["form"].initial == initial
    lines = page_messages(response)
    assert (len(lines), warned in "".join(lines)) == (bool(warned), True)


@pytest.mark.slow
@pytest.mark.parametrize("confirmed", [{}, CONFIRMED])
@pytest.mark.parametrize(
    ("sent", "field", "error"),
    [
        ({"webhook_id": "whk_" + "0" * 26}, "__all__", "there is no such endpoint"),
        ({"webhook_id": "<b>"}, "__all__", "there is no such endpoint"),
        ({"status": "alive"}, "status", "Select a valid choice"),
        ({"error": "gremlins"}, "error", "Select a valid choice"),
        ({"event_type": "<b>"}, "event_type", "must be an event type"),
        ({"since": "2026-10-02 00:00", "until": "2026-10-01 00:00"}, "until", "must be later than since"),
        ({"since": "soon"}, "since", "Enter a valid date/time."),
    ],
)
def test_invalid_value_shows_a_field_error(
    boss: Client, sent: dict[str, str], field: str, error: str, confirmed: dict[str, str]
) -> None:
    dead(rows.endpoint())
    response = boss.post(retry_url(), {**sent, **confirmed})
    assert error in str(response.context["form"].errors[field])
    assert error in text(response)
    assert "<b>" not in text(response)
    assert not Job.objects.exists()


def test_disabled_endpoint_and_oversized_selection_are_rejected(
    boss: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = rows.endpoint()
    dead(row)
    with monkeypatch.context() as patch:
        patch.setattr(jobs, "MAX_TOTAL", 0)
        assert "narrow the selection" in text(boss.post(retry_url(), {}))
    EndpointState.objects.update(enabled=False)
    assert "the endpoint is disabled. Enable it" in text(
        boss.post(retry_url(), {"webhook_id": row.public_id})
    )


@pytest.mark.parametrize("permissions", [(), ("view_delivery",), ("view_delivery", "view_endpoint")])
def test_retry_requires_change_permission(staff: Callable[..., Client], permissions: tuple[str, ...]) -> None:
    dead(rows.endpoint())
    client = staff(*permissions)
    for response in (client.get(retry_url()), client.post(retry_url(), CONFIRMED)):
        assert response.status_code == 403
    assert not Job.objects.exists()
    if "view_delivery" in permissions:
        assert retry_url() not in text(client.get(list_url("delivery")))


def test_retry_requires_post_with_csrf_token() -> None:
    dead(rows.endpoint())
    client = Client(enforce_csrf_checks=True)
    client.force_login(get_user_model().objects.create_superuser("boss", "", "x"))
    assert client.post(retry_url(), CONFIRMED).status_code == 403
    assert client.get(retry_url(), CONFIRMED).status_code == 200
    assert not Job.objects.exists()
