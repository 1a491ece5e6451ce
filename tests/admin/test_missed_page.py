"""The missed events page requires view permission, and recovery requires change permission."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.pages import rows
from tests.support.pages.admin import missed_url, page_url, verb_url
from webhooks_app.admin import endpoint_actions
from webhooks_app.models import Delivery, Endpoint, EndpointState, Event, Job, Tenant

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)


def missed_event(age: timedelta = HOUR, **values: Any) -> Event:
    timestamp = timezone.now() - age
    return rows.event(
        **{"occurred_at": timestamp, "recorded_at": timestamp, "fanned_out_at": timestamp, **values}
    )


def failed_delivery(row: Endpoint, age: timedelta = HOUR, **values: Any) -> Delivery:
    about = missed_event(age)
    values = {"state": "exhausted", "last_error": "timeout", "finished_at": timezone.now(), **values}
    return rows.delivery(row, about, created_at=about.recorded_at, occurred_at=about.occurred_at, **values)


def text(client: Client, url: str, **query: Any) -> str:
    response = client.get(url, query)
    assert response.status_code == 200
    return response.content.decode()


def test_lists_failed_and_never_sent_events(boss: Client) -> None:
    row = rows.endpoint()
    dead, never = failed_delivery(row), missed_event()
    arrived = failed_delivery(row, first_delivered_at=timezone.now(), state="delivered")
    page = text(boss, missed_url(row.pk))
    for expected_text in (
        dead.event.public_id,
        f'<a href="{page_url("delivery", dead.pk)}">Failed</a>',
        "did not respond in time",
        never.public_id,
        "Never sent",
        f"{never.occurred_at:%Y-%m-%d %H:%M:%S}",
    ):
        assert expected_text in page, expected_text
    assert arrived.event.public_id not in page
    assert f'href="{verb_url(row.pk, "recover")}"' in page
    assert f'href="{missed_url(row.pk)}"' in text(boss, page_url("endpoint", row.pk))


def test_pages_are_complete_and_do_not_overlap(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint_actions, "PAGE_SIZE", 3)
    row = rows.endpoint()
    created = [missed_event(age=number * HOUR).public_id for number in range(1, 9)]
    seen, query = [], f"since={(timezone.now() - 9 * HOUR).strftime('%Y-%m-%d+%H:%M')}"
    while query:
        response = boss.get(f"{missed_url(row.pk)}?{query}")
        seen.append([each for each in created if each in response.content.decode()])
        query = response.context["next_page"]
        assert query is None or "since=" in query
    assert [len(page) for page in seen] == [3, 3, 2]
    assert [each for page in seen for each in page] == created


def test_time_range_is_passed_to_the_recovery_page(boss: Client) -> None:
    row = rows.endpoint()
    old, new = missed_event(5 * HOUR), missed_event(HOUR)
    until = (timezone.now() - 3 * HOUR).strftime("%Y-%m-%d %H:%M:%S")
    response = boss.get(missed_url(row.pk), {"until": until})
    page = response.content.decode()
    assert (old.public_id in page, new.public_id in page) == (True, False)
    assert response.context["window"].startswith("until=20")
    assert f"{verb_url(row.pk, 'recover')}?{response.context['window']}" in page


def test_empty_page_messages(boss: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    row = rows.endpoint()
    assert "No missed events." in text(boss, missed_url(row.pk))
    monkeypatch.setattr("webhooks_app.actions.deliveries.missed.CHUNK_SIZE", 1)
    monkeypatch.setattr("webhooks_app.actions.deliveries.missed.MAX_CHUNKS", 1)
    missed_event(2 * HOUR)
    failed_delivery(row, state="delivered", first_delivered_at=timezone.now())
    page = text(boss, missed_url(row.pk))
    assert "Older pages may contain some" in page
    assert ">Older</a>" in page


def test_events_past_retention_are_not_listed(boss: Client) -> None:
    Tenant.objects.create(id="acme", retention_days=2)
    row = rows.endpoint(tenant_id=None)
    gone, kept = missed_event(49 * HOUR), missed_event(47 * HOUR)
    page = text(boss, missed_url(row.pk))
    assert (gone.public_id in page, kept.public_id in page) == (False, True)


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ({"since": "yesterday"}, "Enter a valid date/time."),
        ({"since": "2026-10-02 00:00", "until": "2026-10-01 00:00"}, "must be later than since"),
        ({"cursor": "<script>alert(1)</script>"}, "must be a cursor returned by a previous page"),
        ({"cursor": "9" * 18 + "." + "9" * 18}, "must be a cursor returned by a previous page"),
        ({"since": "\x00"}, "Enter a valid date/time."),
    ],
)
def test_invalid_parameters_show_errors(boss: Client, query: Any, error: str) -> None:
    row = rows.endpoint()
    missing = missed_event()
    page = text(boss, missed_url(row.pk), **query)
    assert error in page
    assert missing.public_id not in page
    assert "<script>alert" not in page


def test_untrusted_text_is_escaped(boss: Client) -> None:
    tenant = '<img src=x onerror="alert(1)">\u202e'
    row = rows.endpoint(tenant_id=None)
    missed_event(tenant_id=tenant)
    page = text(boss, missed_url(row.pk)) + text(
        boss, missed_url(row.pk), since='"><script>alert(2)</script>'
    )
    assert "&lt;img src=x onerror=&quot;alert(1)&quot;&gt;\\u202e" in page
    assert "<img" not in page
    assert "<script>alert" not in page


def test_read_only_user_has_no_recover_button(staff: Callable[..., Client]) -> None:
    row = rows.endpoint()
    missed_event()
    page = text(staff("view_endpoint"), missed_url(row.pk))
    assert "Never sent" in page
    assert verb_url(row.pk, "recover") not in page


def test_page_requires_view_permission(staff: Callable[..., Client]) -> None:
    row = rows.endpoint()
    client = staff("view_delivery", "view_event")
    assert client.get(missed_url(row.pk)).status_code == 403
    assert Client().get(missed_url(row.pk)).status_code == 302


def test_page_is_read_only_and_unavailable_for_deleted_endpoints(boss: Client) -> None:
    row = rows.endpoint()
    failed_delivery(row)
    before = (list(Delivery.objects.values()), list(EndpointState.objects.values()))
    assert ">Failed</a>" in boss.post(missed_url(row.pk)).content.decode()
    assert (list(Delivery.objects.values()), list(EndpointState.objects.values())) == before
    assert not Job.objects.exists()
    Endpoint.objects.update(deleted_at=timezone.now())
    assert "there is no such endpoint" in text(boss, missed_url(row.pk))
    assert missed_url(row.pk) not in text(boss, page_url("endpoint", row.pk))
    assert boss.get(missed_url(10**9)).status_code == 404


def test_query_count_does_not_depend_on_event_count(boss: Client, django_assert_max_num_queries: Any) -> None:
    row = rows.endpoint()
    url = missed_url(row.pk)
    for _ in range(20):
        failed_delivery(row)
        missed_event()
    boss.get(url)
    with django_assert_max_num_queries(21):  # Two save and restore the test transaction's timeouts.
        boss.get(url)
