"""An endpoint's page shows its owner, status and failure cause, and suggests the next action."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.test import Client

from tests.support.api.rows import attempt
from tests.support.pages import rows
from tests.support.pages.admin import fields_of, list_url, page_url, settings_url, verb_url
from webhooks_app.models import Attempt, Delivery, Endpoint, EndpointState, Event, Statistic

from .overview import HOUR, NOW, lose, state, text

pytestmark = pytest.mark.django_db


@pytest.fixture
def failing() -> Endpoint:
    events = ["order.paid", "order.sent", "user.new", "user.gone"]
    row = rows.endpoint(description="Order sync", events=events)
    state(row, consecutive_failures=7, first_failure_at=NOW - HOUR, last_error="status_5xx")
    attempt(row, status="failed", error="status_5xx", http_status=500)
    lose(row, 2)
    Event.objects.update(subject="order 4711")
    return row


def delivered(endpoint: Endpoint, number: int, ago: timedelta) -> None:
    """Count successful attempts."""
    named = {"event_type": "order.paid", "outcome": "delivered", "error": "", "http_status": 200}
    at = (NOW - ago).replace(second=0, microsecond=0)
    Statistic.objects.create(endpoint_id=endpoint.pk, at=at, latency=14, count=number, **named)


def test_heading_shows_owner_and_failure_cause(boss: Client, failing: Endpoint) -> None:
    page_text = text(boss, page_url("endpoint", failing.pk))
    assert f"acme Order sync Failing {rows.URL} Failing since" in page_text
    assert "acme's server returned 500 Internal Server Error. 2 missed." in page_text
    assert "Last response Actions order.paid order 4711 Failed" in page_text
    assert "order.paid, order.sent, user.new and 1 more" in page_text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "headline", "button"),
    [
        (
            {"enabled": False, "disabled_at": NOW, "disabled_reason": "failing"},
            "after repeated failures",
            "Send test event",
        ),
        (
            {"enabled": False, "disabled_reason": "url_changed"},
            "a test event to the new URL succeeds",
            "Send test event",
        ),
        ({"paused_at": NOW}, "2 events are held until the endpoint is resumed", "Resume"),
        (
            {"consecutive_failures": 0, "last_success_at": NOW},
            "Working again. 2 events were missed",
            "Recover 2",
        ),
    ],
)
def test_the_main_button_follows_the_state(
    boss: Client, failing: Endpoint, values: dict[str, object], headline: str, button: str
) -> None:
    for _ in range(2):
        rows.delivery(failing)
    state(failing, **values)
    assert headline in text(boss, page_url("endpoint", failing.pk))
    page = boss.get(page_url("endpoint", failing.pk)).content.decode()
    assert re.findall(r'class="wh-btn wh-main"[^>]*>([^<]+)<', page) == [button]


def test_healthy_endpoint_has_no_banner(boss: Client) -> None:
    row = rows.endpoint()
    state(row, last_success_at=NOW)
    page_text = text(boss, page_url("endpoint", row.pk))
    assert "Delivered 0 no deliveries" in page_text
    for word in ("Failing", "Failed and retrying", "Response time", "Suggested message to"):
        assert word not in page_text


def test_a_period_is_chosen_by_the_url(boss: Client) -> None:
    row = rows.endpoint()
    for number, ago in ((1, timedelta()), (20, 3 * HOUR), (300, 50 * HOUR), (4_000, 500 * HOUR)):
        delivered(row, number, ago)
    page = page_url("endpoint", row.pk)
    shown = {"1h": "1", "24h": "21", "7d": "321", "30d": "4,321", "": "21", "for ever": "21"}
    for period, summarize in shown.items():
        page_text = text(boss, f"{page}?period={period}")
        assert f"Delivered {summarize} 100.0% of attempts succeeded" in page_text, period
        assert f"200 OK {summarize} Response time" in page_text, period
        assert "Median response time about 120 ms 95th percentile: about 120 ms" in page_text, period


def test_a_month_has_each_day_once(boss: Client, settings: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Daylight saving began a week ago."""
    settings.TIME_ZONE = "Europe/Berlin"
    # Do not replace `db_now()`, because a module that the page imports on first use would keep the fake.
    monkeypatch.setattr("django.utils.timezone.now", lambda: datetime(2026, 4, 5, 21, 59, tzinfo=UTC))
    page = boss.get(page_url("endpoint", rows.endpoint().pk) + "?period=30d").content.decode()
    days = [f"{datetime(2026, 3, 7) + timedelta(days=back):%d %b}".lstrip("0") for back in range(30)]
    assert re.findall("<title>(.{5,6}): no deliveries", page) == days


def test_settings_tab_shows_form_errors(boss: Client, failing: Endpoint) -> None:
    url = settings_url(failing.pk)
    page = boss.get(url).content.decode()
    assert f'<a href="{url}" aria-current="page">Settings</a>' in page
    assert "Change endpoint</h1>" not in page
    response = boss.post(url, fields_of(page, url="nonsense"))
    assert response.context["form"].errors["url"]
    assert f'<a href="{url}" aria-current="page">Settings</a>' in response.content.decode()


def test_read_only_user_has_no_forms_or_buttons(staff: Callable[..., Client], failing: Endpoint) -> None:
    client = staff("view_endpoint")
    page_text = text(client, page_url("endpoint", failing.pk))
    assert "Failing since" in page_text
    assert "Overview Settings 1 h" in page_text
    assert "Failed and retrying" not in page_text
    page = client.get(page_url("endpoint", failing.pk)).content.decode()
    assert "/do/" not in page
    assert 'class="wh-btn"' not in page
    assert "<form" not in page[page.index('id="content"') :]


def test_lists_and_buttons_require_their_permissions(staff: Callable[..., Client], failing: Endpoint) -> None:
    url = page_url("endpoint", failing.pk)
    page_text = text(staff("view_endpoint", "view_delivery", "view_auditentry"), url)
    assert "Overview Deliveries Settings Changes" in page_text
    assert re.search(r"order\.paid evt_\w+ Failed", page_text)
    assert "order 4711" not in page_text
    assert "Resend" not in page_text
    reader = ("change_endpoint", "view_delivery", "view_attempt", "view_event")
    assert "order.paid order 4711 Failed" in text(staff(*reader), url)
    assert "Resend" in text(staff(*reader), url)


def test_resend_button_in_a_row(boss: Client, failing: Endpoint) -> None:
    Event.objects.update(occurred_at=NOW, recorded_at=NOW)
    page = boss.get(page_url("endpoint", failing.pk)).content.decode()
    [(url, form), *_] = re.findall(r'<form method="post" action="([^"]*delivery/[^"]*)">(.*?)</form>', page)
    boss.post(url, fields_of(form))
    sent = Attempt.objects.latest("created_at")
    assert sent.delivery in Delivery.objects.filter(endpoint=failing)
    assert url == f"{list_url('delivery')}?q={failing.public_id}"


@pytest.mark.parametrize(("verb", "left"), [("pause", (True, True)), ("disable", (False, False))])
def test_pause_and_disable(boss: Client, failing: Endpoint, verb: str, left: tuple[bool, bool]) -> None:
    response = boss.post(verb_url(failing.pk, verb))
    assert response["Location"] == page_url("endpoint", failing.pk)
    now = EndpointState.objects.get(pk=failing.pk)
    assert (now.enabled, now.paused) == left


def test_suggested_message_omits_secrets(boss: Client, failing: Endpoint) -> None:
    page = boss.get(page_url("endpoint", failing.pk)).content.decode()
    [note] = re.findall(r'<p class="wh-note">(.*?)</p>', page)
    assert "Your server returned 500 Internal Server Error." in note
    assert "https://hooks.customer.com have been failing" in note
    assert failing.public_id in note
    assert "S3CRET" not in note
    Attempt.objects.update(error="secret_unavailable", http_status=None)
    assert 'class="wh-note"' not in boss.get(page_url("endpoint", failing.pk)).content.decode()


def test_untrusted_text_is_escaped(boss: Client, failing: Endpoint) -> None:
    Event.objects.update(subject="<b>x</b>\u202e\x1b[31m")
    Endpoint.objects.update(description="<b>x</b>\u202e", events=["<b>x</b>\u202e"])
    page = boss.get(page_url("endpoint", failing.pk)).content.decode()
    assert "&lt;b&gt;x&lt;/b&gt;" in page
    assert not {"<b>x", "\u202e", "\x1b"} & set(re.findall("<b>x|\u202e|\x1b", page))


@pytest.mark.parametrize("values", [{}, {"paused_at": NOW}])
def test_query_count(
    boss: Client,
    failing: Endpoint,
    values: dict[str, object],
    django_assert_max_num_queries: Callable[..., object],
) -> None:
    state(failing, **values)
    with django_assert_max_num_queries(21):  # This includes the session, the user and the waits.
        boss.get(page_url("endpoint", failing.pk))
