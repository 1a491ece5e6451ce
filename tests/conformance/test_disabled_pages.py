"""No page or email promises an attempt to a disabled endpoint, and what they say instead comes true."""

import re

import pytest
from django.core import mail
from django.test import Client
from django.urls import reverse
from django.utils.html import strip_tags

from tests.conformance.simulation import OK, SERVER_ERROR, states
from tests.support.net.servers import reply
from tests.week import host
from webhooks_app import endpoints
from webhooks_app.models import Job
from webhooks_app.notifications.incidents import send_owner_emails

PROMISE = re.compile(
    r"next attempt|waiting since|retrying|being retried|to be sent|will be sent|send the held"
    r"|\d+ waiting|\d+ due",
    re.IGNORECASE,
)
WARNING = "will be missed unless the endpoint is enabled first"


@pytest.fixture
def read_pages(simulation, product, admin_client):
    """Return a function that returns the text of each page that shows a delivery or counts it."""
    product(
        ACTOR_RESOLVER=host.SETTINGS["ACTOR_RESOLVER"],
        OWNER_EMAILS=host.SETTINGS["OWNER_EMAILS"],
        SITE_URL="https://shop.example",
        PULL_ENDPOINTS=True,
    )
    customer = Client(headers={host.TENANT_HEADER: "acme"})

    def read(delivery):
        endpoint = simulation.endpoint
        portal_pages = {
            "webhooks": [],
            "deliveries": [],
            "delivery": [delivery.public_id],
            **{name: [endpoint.public_id] for name in ("webhook", "missed")},
        }
        admin_pages = {
            "endpoint_changelist": [],
            "endpoint_change": [endpoint.pk],
            "delivery_changelist": [],
            "delivery_change": [delivery.pk],
        }
        for job in Job.objects.all():
            portal_pages["recovery"] = [job.public_id]
            admin_pages["job_change"] = [job.pk]
        responses = {"overview": admin_client.get(reverse("admin:app_list", args=["webhooks_app"]))}
        for name, args in portal_pages.items():
            responses[name] = customer.get(reverse(f"webhooks_portal:{name}", args=args))
        activity_url = reverse("webhooks_portal:webhook", args=[endpoint.public_id]) + "?period=24h"
        responses["activity"] = customer.get(activity_url)
        for name, args in admin_pages.items():
            responses[name] = admin_client.get(reverse(f"admin:webhooks_app_{name}", args=args))
        assert {response.status_code for response in responses.values()} == {200}
        return {name: read_text(response) for name, response in responses.items()}

    return read


def read_text(response):
    """Return a page's text, without the names of the filters that every list has."""
    html = re.sub(r"<a\b[^>]*state=\w+[^>]*>\s*(Retrying|Waiting)\s*</a>", "", response.text)
    return " ".join(strip_tags(html.replace("><", "> <")).split())


def find_promises(pages):
    return {name: found for name, text in pages.items() if (found := PROMISE.findall(text))}


def fail_then_return_410(simulation):
    simulation.subscribe("standard")
    simulation.consumer.always = SERVER_ERROR
    deliveries = simulation.emit(3)
    simulation.consumer.answer(reply("410 Gone", b""))
    simulation.emit()
    return deliveries


def pause_then_disable(simulation):
    endpoints.pause(simulation.subscribe("standard"))
    deliveries = simulation.emit(3)
    endpoints.update(simulation.endpoint, enabled=False)
    return deliveries


def disable_during_recovery(simulation):
    endpoint = simulation.subscribe("standard")
    endpoints.update(endpoint, enabled=False)
    simulation.emit(3)
    endpoints.update(endpoint, enabled=True)
    simulation.consumer.always = SERVER_ERROR
    simulation.act(lambda: endpoints.recover(endpoint, since=endpoint.created_at))
    simulation.wait(seconds=1)
    endpoints.update(endpoint, enabled=False)
    return list(endpoint.deliveries.all())


def disable_pull_endpoint(simulation):
    simulation.endpoint = endpoints.create_pull(["*"], tenant="acme").endpoint
    deliveries = simulation.emit(3)
    endpoints.update(simulation.endpoint, enabled=False)
    return deliveries


@pytest.mark.slow
@pytest.mark.parametrize(
    "disable", [fail_then_return_410, pause_then_disable, disable_during_recovery, disable_pull_endpoint]
)
def test_pages_say_that_pending_events_will_be_missed(disable, simulation, read_pages):
    deliveries = disable(simulation)
    pages = read_pages(deliveries[0])
    assert find_promises(pages) == {}
    explaining = set(pages) - {"overview", "webhooks", "endpoint_changelist", "activity", "missed"}
    assert {name for name in explaining if WARNING not in pages[name]} == set()
    assert all("3 held" in pages[name] for name in ("webhooks", "endpoint_changelist", "endpoint_change"))

    requests = simulation.requests
    simulation.wait(hours=1)
    assert states(deliveries) == ["dead_lettered"] * 3
    assert simulation.requests == requests
    assert not any(WARNING in text for text in read_pages(deliveries[0]).values())


def test_enabling_first_keeps_the_retries(simulation, read_pages):
    deliveries = fail_then_return_410(simulation)
    endpoints.update(simulation.endpoint, enabled=True)
    pages = read_pages(deliveries[0])
    assert {"webhook", "delivery", "endpoint_change", "delivery_changelist"} <= set(find_promises(pages))
    assert not any(WARNING in text for text in pages.values())
    simulation.consumer.always = OK
    simulation.wait(hours=1)
    assert states(deliveries) == ["delivered"] * 3


def test_email_says_that_pending_events_will_be_missed(simulation, read_pages):
    fail_then_return_410(simulation)
    send_owner_emails()
    (message,) = mail.outbox
    assert not PROMISE.search(message.body)
    assert f"Missed events: 1\n3 pending events {WARNING}.\n\n" in message.body
