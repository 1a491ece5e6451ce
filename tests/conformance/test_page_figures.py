"""The figures and states on the pages of the portal and the admin describe what happened."""

import re
from datetime import timedelta

import pytest
from django.urls import reverse

from tests.conformance.driving import now
from tests.conformance.simulation import OK, SERVER_ERROR
from tests.support.net.servers import reply
from tests.support.pages.admin import fields_of
from tests.support.pages.portal import text_of
from webhooks_app import emit, endpoints
from webhooks_app.models import Attempt, Delivery, Event, Job, OutboxEntry, Tenant

from .missed import REJECTED, assert_missed, monitor, switch  # noqa: F401
from .page_urls import OVERVIEW, admin_url, portal_url

pytestmark = pytest.mark.usefixtures("assert_missed")


def read_status_pages(client, endpoint):
    urls = ("/portal/", portal_url(endpoint), admin_url(endpoint), f"{OVERVIEW}endpoint/")
    return [text_of(client.get(url)) for url in urls]


def press_recover(client, endpoint, before=lambda: None):
    form = re.search(r'<form[^>]*/recover/">.*?</form>', client.get(portal_url(endpoint)).text)[0]
    before()
    return client.post(portal_url(endpoint, "recover"), fields_of(form))


@pytest.mark.slow
@pytest.mark.parametrize("is_queued", [True, False])
@pytest.mark.parametrize("loss", ["expired", "erased", "unsubscribed"])
def test_recover_button_states_what_it_sends(simulation, client, loss, is_queued):
    endpoint = simulation.subscribe("strict", events=["order.*"])
    if is_queued:
        simulation.consumer.answer(REJECTED, REJECTED, REJECTED)
    else:
        switch(simulation, enabled=False)
    simulation.emit(2)
    simulation.emit(type="order.sent")
    switch(simulation, enabled=True)
    simulation.emit()
    lost = Event.objects.filter(type="order.sent")
    {
        "expired": lambda: lost.update(expires_at=now() - timedelta(seconds=1)),
        "erased": lambda: lost.update(body=None, outbox_alias=None),
        "unsubscribed": lambda: endpoints.update(endpoint, event_types=["order.paid"]),
    }[loss]()
    for url in (OVERVIEW, f"{OVERVIEW}endpoint/", admin_url(endpoint), portal_url(endpoint)):
        assert re.findall(r">Recover (\d+)", client.get(url).text) == ["2"], url
    before = simulation.requests
    simulation.act(lambda: press_recover(client, endpoint))
    assert simulation.requests - before == 2


def test_recover_button_asks_again_if_its_number_is_outdated(simulation, client):
    endpoint = simulation.subscribe("strict")
    simulation.consumer.answer(REJECTED, OK, REJECTED)
    for _ in range(2):
        simulation.emit()
        simulation.wait(minutes=1)
    assert "Recover 2 events?" in text_of(press_recover(client, endpoint, before=simulation.emit))
    assert not Job.objects.exists()


@pytest.mark.slow
def test_cause_stays_until_a_request_succeeds(simulation, client):
    endpoint = simulation.subscribe("standard", {"auto_disable": {"failures": 2, "span": 60}})
    simulation.emit()
    simulation.wait(minutes=1)
    simulation.consumer.always = reply("404 Not Found", b"")
    simulation.emit()
    simulation.wait(minutes=10)
    assert not simulation.state.enabled
    for url in ("/portal/", portal_url(endpoint), admin_url(endpoint), OVERVIEW):
        assert "404 Not Found" in text_of(client.get(url)), url
    assert text_of(client.get(portal_url(endpoint))).count("Send test event") == 1
    simulation.wait(hours=1)
    switch(simulation, enabled=True)
    for page in read_status_pages(client, endpoint):
        assert "404 Not Found" in page
        assert not re.search(r"Working(?! 0)|working again", page)
    assert "Working again" not in text_of(client.get(OVERVIEW))
    simulation.consumer.always = OK
    simulation.emit()
    for page in read_status_pages(client, endpoint):
        assert "Working" in page
        assert "Unconfirmed" not in page


def test_success_rate_includes_requests_that_are_retried(simulation, client):
    endpoint = simulation.subscribe("standard", {"waits": [3600]})
    simulation.emit()
    simulation.consumer.always = SERVER_ERROR
    simulation.emit(3)
    for url in (f"{portal_url(endpoint)}?period=24h", admin_url(endpoint), OVERVIEW):
        assert "25.0% of attempts succeeded" in text_of(client.get(url)), url
    assert "3 retrying" in text_of(client.get("/portal/"))


@pytest.mark.slow
@pytest.mark.parametrize(("action", "summary"), [("turn-off", "3 missed"), ("pause", "3 waiting")])
def test_success_rate_is_shown_with_the_events_that_were_never_sent(simulation, client, action, summary):
    endpoint = simulation.subscribe("standard")
    customer_url = f"{reverse('admin:webhooks_app_endpoint_customer')}?tenant=acme"
    urls = (f"{portal_url(endpoint)}?period=24h", admin_url(endpoint), customer_url)
    simulation.emit()
    for url in urls:
        assert "100.0% of attempts succeeded Failed 0" in text_of(client.get(url)), url
    simulation.act(lambda: client.post(f"{portal_url(endpoint)}{action}/"))
    simulation.emit(3)
    switch(simulation, enabled=True)
    for url in urls:
        assert f"100.0% of attempts succeeded Undelivered now 3 {summary} " in text_of(client.get(url)), url


def test_waiting_count_says_that_it_omits_delayed_events(simulation, client):
    endpoint = simulation.subscribe("standard")
    client.post(f"{portal_url(endpoint)}pause/")
    simulation.emit()
    simulation.emit(2, deliver_at=now() + timedelta(days=1))
    page = client.get(portal_url(endpoint), {"state": "waiting"})
    assert page.text.count("</svg>Waiting</span>") == 3
    assert "Waiting (1 due)" in text_of(page)


def test_lists_and_counts_agree_on_retrying(simulation, client):
    """The second delivery's only attempt is a probe, and the circuit breaker holds all three."""
    endpoint = simulation.subscribe("exponential", {"breaker": {"failures": 1}, "waits": [3600]})
    simulation.consumer.always = SERVER_ERROR
    simulation.emit()
    simulation.emit()
    simulation.wait(minutes=2)
    simulation.emit()
    assert "Retrying 2 Waiting (1 due) " in text_of(client.get(portal_url(endpoint)))
    for state, count in (("retrying", 2), ("waiting", 1)):
        for url in (portal_url(endpoint), "/portal/deliveries/", f"{OVERVIEW}delivery/"):
            assert client.get(url, {"state": state}).text.count(f"</svg>{state.title()}</span>") == count


@pytest.mark.slow
@pytest.mark.parametrize("tenant_id", ["acme", None])
@pytest.mark.parametrize(
    ("event", "is_delayed"),
    [({}, True), ({"type": "invoice.sent"}, False), ({"environment": "test"}, False)],
)
def test_events_that_are_stuck_in_the_outbox_are_a_delay(simulation, client, tenant_id, event, is_delayed):
    endpoint = simulation.subscribe("standard", events=["order.*"], tenant_id=tenant_id)
    simulation.emit()
    simulation.wait(hours=1)
    emit("order.paid", {}, tenant="acme")
    entries = OutboxEntry.objects.filter(dispatched_at=None)
    for minutes, expected in ((1, False), (20, is_delayed)):
        entries.update(recorded_at=now() - timedelta(minutes=minutes), **event)
        for url in [admin_url(endpoint), *([portal_url(endpoint)] if tenant_id else [])]:
            page = text_of(client.get(url))
            assert ("Delayed since" in page, "Working" in page) == (expected, not expected)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("response", "event", "status"),
    [
        (OK, {}, "Delayed"),
        (OK, {"type": "invoice.sent"}, "Working"),
        (OK, {"tenant_id": "birch"}, "Working"),
        (OK, {"failures": 1}, "Working"),  # Its ID belongs to another event, so it will never be sent.
        (SERVER_ERROR, {}, "Failing"),
    ],
)
def test_quarantined_events_are_a_delay(simulation, client, response, event, status):
    endpoint = simulation.subscribe("standard", events=["order.*"])
    simulation.consumer.always = response
    simulation.emit()
    simulation.wait(hours=1)
    emit("order.paid", {}, tenant="acme")
    quarantine = {"recorded_at": now() - timedelta(minutes=20), "set_aside_at": now(), "failures": 3}
    OutboxEntry.objects.filter(dispatched_at=None).update(**{**quarantine, **event})
    for url in ("/portal/", portal_url(endpoint), admin_url(endpoint)):
        assert set(re.findall("</svg>(Delayed|Working|Failing)</span>", client.get(url).text)) == {status}


def test_successful_test_does_not_promise_events_to_a_paused_endpoint(simulation, client):
    endpoint = simulation.subscribe("standard")
    client.post(f"{portal_url(endpoint)}pause/")
    page = text_of(client.post(f"{portal_url(endpoint)}test/", follow=True))
    assert "Test event delivered" in page
    assert ("will now receive" in page, "The endpoint is paused." in page) == (False, True)


def test_delivery_page_shows_the_newest_response(simulation, client):
    simulation.subscribe("standard", {"waits": [60] * 5 + [3600]})
    simulation.consumer.answer(*(reply("500 Error", b"problem %d" % number) for number in range(1, 7)))
    simulation.emit()
    for _ in range(5):
        simulation.wait(minutes=2)
    stored = [
        bytes(body)[-1:] for body in Attempt.objects.order_by("number").values_list("reply_body", flat=True)
    ]
    assert stored == [b"1", b"2", b"3", b"", b"", b"6"]
    delivery = Delivery.objects.get()
    page = text_of(client.get(f"/portal/deliveries/{delivery.public_id}/"))
    assert "Response: “problem 6”" in page
    assert "The latest stored response is that of attempt 6." in page


@pytest.mark.parametrize(
    ("policy", "overrides", "text"),
    [
        ("exponential", {}, "Up to 15 within 3 days "),
        ("standard", {"waits": [3600] * 5, "time_to_live": 9000}, "Up to 4 within 2 hours, 30 minutes "),
        ("standard", {"waits": [3600] * 5}, "Up to 6 within 5 hours "),
    ],
)
def test_retry_limit_respects_the_deadline(simulation, client, policy, overrides, text):
    endpoint = simulation.subscribe(policy, overrides)
    assert text in text_of(client.get(portal_url(endpoint), {"period": "24h"}))


def test_retry_limit_ends_with_the_retention_period(simulation, client, settings):
    endpoint = simulation.subscribe("standard", {"waits": [36_000] * 5})
    settings.WEBHOOKS = {**settings.WEBHOOKS, "RETENTION_DAYS": 1}
    assert "3 retries over about 1 day" in text_of(client.get(portal_url(endpoint, "settings")))
    for url in (f"{portal_url(endpoint)}?period=24h", admin_url(endpoint)):
        assert "Up to 4 within 1 day " in text_of(client.get(url))


def test_missed_events_start_when_the_endpoint_was_added(simulation, client):
    simulation.subscribe("standard")
    simulation.emit(3)
    simulation.wait(minutes=5)
    endpoint = simulation.subscribe("standard")
    url = portal_url(endpoint, "missed")
    assert "No missed events" in client.get(url).text
    assert client.get(url, {"earlier": 1}).text.count("was added after the event") == 3


def test_resumed_endpoint_is_not_called_suspended_before_a_worker_sees_it(simulation, client):
    endpoint = simulation.subscribe("standard")
    simulation.act(lambda: endpoints.pause(endpoint))
    simulation.emit()
    endpoints.resume(endpoint)
    for url in (portal_url(endpoint), admin_url(endpoint), OVERVIEW):
        assert "suspended" not in text_of(client.get(url)).lower(), url


@pytest.mark.slow
@pytest.mark.parametrize("is_emptied", [False, True])
def test_endpoint_of_a_suspended_tenant_is_not_called_working(simulation, client, is_emptied):
    endpoint = simulation.subscribe("standard")
    simulation.emit()
    tenant = Tenant.objects.create(id="acme", suspended_at=now())
    simulation.emit()
    for page in read_status_pages(client, endpoint):
        assert "Suspended" in page
        assert not re.search(r"Working(?! 0)", page)
    if is_emptied:
        Delivery.objects.filter(state="pending").delete()
        simulation.wait(minutes=10)
    tenant.delete()
    simulation.wait(minutes=10)
    for page in read_status_pages(client, endpoint):
        assert "Suspended" not in page
