"""A successful test calls an endpoint ready only if the next event reaches it."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.portal.repairing import create, fail, list_received, miss, portal, press, send, work
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import page_url
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from webhooks_app import endpoints, event_type
from webhooks_app.actions.endpoints.lifecycle import disable
from webhooks_app.models import Delivery, Endpoint, EndpointState, PipelineLock, Tenant
from webhooks_app.worker.sweep import run_sweep

__all__ = ["create", "network", "portal", "receiver"]

CLAIMS = re.compile("is ready|will now receive")
WORKING_PILL = re.compile(r"</svg>\s*Working\s*</span>")
ENDPOINT_LIST = "/admin/webhooks_app/endpoint/"


def in_hours(hours):
    return timezone.now() + timedelta(hours=hours)


def open_breaker(endpoint):
    Endpoint.objects.update(policy="strict")
    EndpointState.objects.update(breaker="open", probe_at=in_hours(1))


# Each change happens between the test and the visit to its result. The text is what the pages then say.
OBSTACLES = {
    "disabled": (lambda endpoint: disable(OPERATOR, endpoint), "Disabled"),
    "paused": (endpoints.pause, "Paused since"),
    "suspended": (
        lambda endpoint: Tenant.objects.create(id="acme", suspended_at=timezone.now()),
        "The customer is suspended.",
    ),
    "expired": (
        lambda endpoint: Endpoint.objects.update(expires_at=in_hours(-1)),
        "The endpoint has expired.",
    ),
    "former partner": (
        lambda endpoint: Endpoint.objects.update(chosen_by_partner="umbrella"),
        "a partner that no longer manages the account",
    ),
    "no types": (lambda endpoint: endpoints.update(endpoint, event_types=[]), "No event types are selected"),
    "only tests": (
        lambda endpoint: endpoints.update(endpoint, event_types=["webhook.test"]),
        "No event types are selected",
    ),
    "misspelled type": (
        lambda endpoint: endpoints.update(endpoint, event_types=["order.payed"]),
        "None of the selected event types is known.",
    ),
    "no identities": (
        lambda endpoint: endpoints.update(endpoint, identity_ids=[]),
        "filters exclude all events",
    ),
    "breaker": (open_breaker, "on hold after repeated failures"),
    "retry after": (
        lambda endpoint: EndpointState.objects.update(hold_until=in_hours(1)),
        "asked for a pause",
    ),
}


@pytest.fixture(autouse=True)
def catalog():
    event_type("order.paid")


def run_test(portal, endpoint):
    return portal.post(f"/portal/{endpoint.public_id}/test/", follow=True)


@pytest.mark.parametrize("name", OBSTACLES)
def test_pages_say_why_nothing_will_arrive(create, receiver, portal, admin_client, name):
    endpoint = create()
    result = run_test(portal, endpoint)
    assert "is ready" in text_of(result)
    change, reason = OBSTACLES[name]
    change(endpoint)

    text = text_of(portal.get(result.wsgi_request.path))
    assert not CLAIMS.search(text)
    assert reason in text
    assert reason in text_of(portal.get(f"/portal/{endpoint.public_id}/"))
    assert reason in text_of(admin_client.get(page_url("endpoint", endpoint.pk)))
    run_sweep("default")
    send(1)
    assert list_received(receiver) == []


@pytest.mark.parametrize("name", OBSTACLES)
def test_status_is_not_working_if_nothing_will_arrive(create, portal, admin_client, name):
    endpoint = create()
    miss(endpoint, 1)
    run_test(portal, endpoint)
    home = f"/portal/{endpoint.public_id}/"
    change_url = page_url("endpoint", endpoint.pk)
    pages = [
        *((portal, url) for url in ("/portal/", home, f"{home}settings/")),
        *((admin_client, url) for url in (change_url, f"{change_url}?tab=settings")),
    ]
    if name not in ("suspended", "former partner"):  # The admin's list does not look up each row's owner.
        pages.append((admin_client, ENDPOINT_LIST))
    assert all(WORKING_PILL.search(client.get(url).text) for client, url in pages)
    OBSTACLES[name][0](endpoint)
    for client, url in pages:
        page = client.get(url)
        assert not WORKING_PILL.search(page.text), url
        assert "working again" not in page.text.lower(), url


@pytest.mark.parametrize("name", OBSTACLES)
def test_headline_does_not_say_that_the_endpoint_works(create, portal, admin_client, name):
    endpoint = create()
    run_test(portal, endpoint)
    OBSTACLES[name][0](endpoint)
    headline = admin_client.get("/admin/webhooks_app/").context["headline"]
    assert headline in ("No endpoints are failing", "No other endpoints are failing")


def test_overview_does_not_say_that_an_expired_endpoint_works(create, receiver, portal, admin_client):
    endpoint = create()
    fail(receiver, 1)
    Delivery.objects.update(state="exhausted", finished_at=timezone.now())
    send(1)
    assert "Working again" in text_of(admin_client.get("/admin/webhooks_app/"))
    OBSTACLES["expired"][0](endpoint)
    text = text_of(admin_client.get("/admin/webhooks_app/"))
    assert "Working again" not in text
    assert "The endpoint has expired." in text


@pytest.mark.parametrize("change", ["deleted", "failing", "no worker"])
def test_outdated_result_is_not_ready(create, receiver, portal, change):
    endpoint = create()
    path = run_test(portal, endpoint).wsgi_request.path
    if change == "deleted":
        endpoints.delete(endpoint)
    elif change == "failing":
        EndpointState.objects.update(tested_at=in_hours(-1))
        fail(receiver, 1)
    else:
        PipelineLock.objects.update(value=0)
    assert not CLAIMS.search(text_of(portal.get(path)))


def test_example_event_does_not_promise_more_events(create, portal):
    endpoint = create()
    endpoints.pause(endpoint)
    data = {"event_type": "order.paid", "webhook": endpoint.public_id}
    text = text_of(portal.post("/portal/events/example/", data, follow=True))
    assert not CLAIMS.search(text)
    assert "Resume" in text


def test_result_leads_through_the_repair_of_a_disabled_endpoint(create, receiver, portal):
    endpoint = create()
    ids = fail(receiver, 1)
    disable(OPERATOR, endpoint, reason="failing")
    ids += send(2)
    page = run_test(portal, endpoint)
    assert not CLAIMS.search(text_of(page))
    assert "2 events were missed." in text_of(page)
    assert re.findall(r'wh-main">\s*(\w+)', page.text) == ["Enable"]
    press(portal, press(portal, page, "Enable"), "Recover 3")
    work()
    assert list_received(receiver) == sorted(ids)


def test_result_offers_to_end_the_receivers_delay(create, receiver, portal):
    endpoint = create()
    EndpointState.objects.update(hold_until=in_hours(1), last_failure_at=in_hours(-1))
    ids = send(1)
    press(portal, run_test(portal, endpoint), "Resume")
    work()
    assert list_received(receiver) == ids


def test_endpoint_for_dead_letters_needs_no_event_types(create, portal):
    endpoint = create()
    endpoints.update(endpoint, event_types=[])
    create(dead_letter_to=endpoint.public_id)
    assert "is ready" in text_of(run_test(portal, endpoint))


def test_unlisted_type_that_was_sent_is_known(create, portal):
    event_type("invoice.paid")
    endpoint = create()
    send(1)
    assert "is ready" in text_of(run_test(portal, endpoint))
