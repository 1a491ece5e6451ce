"""Replays show their count first and report the deliveries that they skip."""

import re
from collections.abc import Callable
from datetime import timedelta
from html import unescape
from typing import Any
from uuid import uuid4

import pytest
from django.test import Client
from django.utils import timezone

from tests.support.api import rows
from tests.support.pages.admin import fields_of, page_url, verb_url
from webhooks_app.models import AuditEntry, Delivery, Endpoint, EndpointState

Visitor = Callable[[str], Client]


def add_delivery(endpoint: Endpoint, state: str = "exhausted", **event_fields: Any) -> Delivery:
    now = timezone.now()
    event = rows.event("acme", occurred_at=now, **event_fields)
    return rows.delivery(
        endpoint,
        event,
        state=state,
        occurred_at=now,
        first_delivered_at=now if state == "delivered" else None,
    )


def count_pending() -> int:
    return Delivery.objects.filter(state="pending").count()


@pytest.fixture
def endpoint() -> Endpoint:
    """An endpoint with three failed deliveries and a successful one."""
    endpoint = rows.endpoint("acme", events=["order.*"])
    for state in ("exhausted", "exhausted", "failed_permanent", "delivered"):
        add_delivery(endpoint, state)
    return endpoint


def test_portal_replays_the_counted_events_once(visitor: Visitor, endpoint: Endpoint) -> None:
    client, url = visitor("jo@acme"), f"/portal/{endpoint.public_id}/replay/"
    page = client.post(url, {"since": "1h"}).text
    assert "Replay 4 events?" in page
    assert count_pending() == 0
    add_delivery(endpoint)
    confirmation = dict(re.findall(r'name="(\w+)" value="([^"]*)"', page))
    assert visitor("jo@acme!").post(url, confirmation).status_code == 403
    assert visitor("jo@birch").post(url, confirmation).status_code == 403
    assert visitor("jo@birch").post(url, {**confirmation, "webhooks_account": ""}).status_code == 404
    assert client.post(url, confirmation).status_code == 302
    assert count_pending() == 4
    assert "already been submitted" in client.post(url, confirmation).text


def open_replay_from_list(client: Client, **filters: str) -> tuple[str, str]:
    """Follow the link on a filtered delivery list, count the events, and return the URL and the page."""
    listing = client.get("/portal/deliveries/", {"since": "1h", **filters}).text
    url = unescape(re.findall(r'href="([^"]+)">Replay a period', listing)[0])
    return url, client.post(url, fields_of(client.get(url).text)).text


def test_replay_keeps_the_type_and_status_of_the_list(visitor: Visitor, endpoint: Endpoint) -> None:
    client, wanted = visitor("jo@acme"), add_delivery(endpoint, type="order.refunded")
    add_delivery(endpoint, "delivered", type="order.refunded")
    url, page = open_replay_from_list(client, type="order.refunded", state="failed")
    assert "Replay 1 event?" in page
    assert "<bdi>order.refunded</bdi>" in page
    assert "<dd>Failed</dd>" in page
    assert "do not match" not in page
    back = client.get(url.partition("?")[0] + unescape(re.findall(r'href="([^"]+)">Back', page)[0])).text
    assert fields_of(back).items() >= {"type": "order.refunded", "status": "dead"}.items()
    assert client.post(url, fields_of(page, confirmed="1")).status_code == 302
    assert list(Delivery.objects.filter(state="pending")) == [wanted]
    assert AuditEntry.objects.get(action="webhook.replayed").details["event_type"] == "order.refunded"


def test_replay_names_the_filters_that_it_ignores(visitor: Visitor, endpoint: Endpoint) -> None:
    _, page = open_replay_from_list(visitor("jo@acme"), q="<b>1042", state="held")
    assert "Replay 4 events?" in page
    assert "also includes events that do not match" in page
    assert re.findall(r"<strong><bdi>(.*?)</bdi>", page) == ["&lt;b&gt;1042", "Held"]
    assert "<dd>All event types</dd>" in page


def test_replay_rejects_a_type_pattern(visitor: Visitor, endpoint: Endpoint) -> None:
    values = {"since": "1h", "type": "order.*", "confirmed": "1"}
    page = visitor("jo@acme").post(f"/portal/{endpoint.public_id}/replay/", values).text
    assert "Enter one event type" in page
    assert count_pending() == 0


def test_admin_choice_named_failed_selects_failed_deliveries(
    admin_client: Client, endpoint: Endpoint
) -> None:
    url = verb_url(endpoint.pk, "replay")
    (status,) = re.findall(r'(?i)<option value="(\w+)">failed', admin_client.get(url).text)
    page = admin_client.post(url, {"since": "1h", "status": status}).text
    assert "Selected deliveries: 3." in page
    assert "Status: Failed" in page
    assert count_pending() == 0
    (until,) = re.findall(r'name="until" value="([^"]+)"', page)
    add_delivery(endpoint)  # This event was not counted.
    admin_client.post(url, {"since": "1h", "until": until, "status": status, "confirmed": "yes"})
    assert count_pending() == 3


def test_skipped_deliveries_are_reported(visitor: Visitor, admin_client: Client, endpoint: Endpoint) -> None:
    skipped = {
        "event_unavailable": add_delivery(endpoint, body=None),
        "not_subscribed": add_delivery(endpoint, type="user.created"),
        "delivery_in_flight": add_delivery(endpoint, "pending"),
    }
    lease_until = timezone.now() + timedelta(hours=1)
    Delivery.objects.filter(state="pending").update(lease_token=uuid4(), lease_until=lease_until)
    rows.event("acme", type="user.created", occurred_at=timezone.now())  # This event has no delivery.
    client, period = visitor("jo@acme"), {"since": "1h", "confirmed": "yes"}
    result = client.post(
        f"/webhooks/v1/webhooks/{endpoint.public_id}/replay", {"since": "1h"}, "application/json"
    )
    expected = [{"event_id": row.event.public_id, "reason": reason} for reason, row in skipped.items()]
    assert result.json() == {"queued": 4, "skipped": expected}
    for page in (
        client.post(f"/portal/{endpoint.public_id}/replay/", period),
        client.post("/portal/deliveries/", {"id": [row.public_id for row in skipped.values()]}),
        admin_client.post(verb_url(endpoint.pk, "replay"), period, follow=True),
    ):
        assert all(row.event.public_id in page.text for row in skipped.values())
        assert all(text in page.text for text in ("no longer stored", "does not subscribe", "in progress"))


def test_endpoint_page_does_not_offer_to_resend_a_gap(admin_client: Client) -> None:
    endpoint = rows.endpoint("acme")
    add_delivery(endpoint)
    add_delivery(endpoint, type="webhook.attempt_exhausted", about_endpoint_id=endpoint.pk)
    Delivery.objects.update(finished_at=timezone.now())
    page = admin_client.get(page_url("endpoint", endpoint.pk)).text
    assert "webhook.attempt_exhausted" in page
    assert page.count('value="send_once"') == 1


def test_resend_is_offered_only_if_it_is_possible(
    visitor: Visitor, admin_client: Client, endpoint: Endpoint
) -> None:
    client = visitor("jo@acme")
    gap = add_delivery(endpoint, type="webhook.attempt_exhausted", about_endpoint_id=endpoint.pk)
    for reason, row in {
        "": add_delivery(endpoint),
        "notice about missed events": gap,
        "no longer stored": add_delivery(endpoint, body=None),
        "does not subscribe": add_delivery(endpoint, type="user.created"),
        "endpoint is disabled": add_delivery(rows.endpoint("acme", enabled=False)),
    }.items():
        for page in (
            client.get(f"/portal/deliveries/{row.public_id}/"),
            admin_client.get(page_url("delivery", row.pk)),
        ):
            assert reason in page.text
            assert (">Resend<" in page.text) == (not reason)
    assert f'value="{gap.public_id}"' not in client.get("/portal/deliveries/").text


def test_recovery_can_start_in_a_repeated_hour(
    visitor: Visitor, admin_client: Client, endpoint: Endpoint, settings: Any
) -> None:
    """In Berlin, 02:30 occurred twice on this day."""
    settings.TIME_ZONE = "Europe/Berlin"
    Endpoint.objects.update(created_at="2025-01-01T00:00:00Z")
    client, url = visitor("jo@acme"), f"/portal/{endpoint.public_id}/recover/"
    page = client.get(url, {"since": "2025-10-26T00:30:00Z"}).text
    since = re.findall(r'type="hidden" name="since" value="([^"]+)"', page)[0]
    assert "Recover 3 events?" in client.post(url, {"since": since}).text
    EndpointState.objects.update(first_failure_at="2025-10-26T00:30:00Z")
    url = verb_url(endpoint.pk, "recover")
    preset = admin_client.get(url).context["presets"][0]
    assert preset.description == "since 2025-10-26 02:29:00"
    assert admin_client.post(url, preset.values).context["form"].errors == {}


@pytest.mark.parametrize("is_selected", [False, True])
@pytest.mark.parametrize("page", ["deliveries", "endpoint"])
def test_replaying_a_selection_returns_to_the_filtered_list(visitor: Visitor, page: str, is_selected: bool):
    endpoint = rows.endpoint("acme")
    delivery = add_delivery(endpoint)
    url = f"/portal/{endpoint.public_id if page == 'endpoint' else page}/?state=failed&q=order"
    data = {"id": delivery.public_id} if is_selected else {}

    response = visitor("jo@acme").post(url, data, follow=True)

    assert response.redirect_chain == [(f"{url}&done={'replayed' if is_selected else 'none_selected'}", 302)]
    assert ("Select the deliveries to replay." in response.text) != is_selected
    assert Delivery.objects.get().state == ("pending" if is_selected else "exhausted")
