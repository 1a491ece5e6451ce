"""Pages, the API, emails and alerts call an endpoint working by one rule."""

import re

import pytest
from django.core import mail

from tests.portal.repairing import create, portal, send
from tests.support.actions.fixtures import network
from tests.support.actions.receiving import receiver
from tests.support.pages.admin import list_url, listed, page_url
from tests.support.pages.portal import text_of
from tests.support.pages.rows import OPERATOR
from tests.support.pipeline.fixtures import clock
from webhooks_app import endpoints
from webhooks_app.actions.deliveries.attempt import resend, send_test
from webhooks_app.models import Attempt, Delivery
from webhooks_app.notifications.incidents import send_owner_emails
from webhooks_app.ops.alerts.sending import send_alerts

__all__ = ["clock", "create", "network", "portal", "receiver"]

STEPS = {
    "event": lambda endpoint: send(1),
    "test": lambda endpoint: send_test(OPERATOR, endpoint),
    "forged": lambda endpoint: send_test(OPERATOR, endpoint, forged=True),
    "resend": lambda endpoint: resend(OPERATOR, Delivery.objects.earliest("pk")),
    "reenable": lambda endpoint: endpoints.update(endpoints.update(endpoint, enabled=False), enabled=True),
    "move": lambda endpoint: endpoints.update(endpoint, url=f"{endpoint.url}2", retarget_pending=True),
}


@pytest.fixture
def play(receiver, clock):
    """Return a function that takes steps such as "test:400", whose number is the receiver's response."""

    def run(endpoint, steps):
        for step in steps.split():
            name, _, status = step.partition(":")
            receiver.status = int(status or 200)
            clock.advance(seconds=2)
            STEPS[name](endpoint)

    return run


@pytest.mark.parametrize(
    ("steps", "status"),
    [
        ("test", "Working"),
        ("test forged:401", "Working"),
        ("test test:400", "New"),
        ("test:400 test", "Working"),
        ("event test:400", "Working"),
        ("event:400 test", "Unconfirmed"),
        ("event event:500 test", "Unconfirmed"),
        ("event:400 test reenable", "Unconfirmed"),
        ("event:400 reenable test", "Unconfirmed"),
        ("event:400 move test", "Unconfirmed"),
        ("event:500 resend move", "New"),
        ("event:500 resend move test", "Working"),
        ("event:500 test resend:400", "Failing"),
        ("event:500 test test:400", "Failing"),
        ("event:500 test resend", "Working"),
        ("event:400 test event", "Working"),
    ],
)
def test_pages_and_api_agree(create, play, portal, admin_client, steps, status):
    endpoint = create()
    play(endpoint, steps)
    is_working = status == "Working"
    pages = [
        *(portal.get(url) for url in ("/portal/", f"/portal/{endpoint.public_id}/")),
        *(admin_client.get(url) for url in (list_url("endpoint"), page_url("endpoint", endpoint.pk))),
    ]
    for page in pages:
        assert re.search(r"</svg>\s*(Working|New|Unconfirmed|Failing)\s*</span>", page.text)[1] == status
    for page in (*pages, admin_client.get("/admin/webhooks_app/")):
        assert is_working or "working again" not in text_of(page).lower()
    assert bool(listed(admin_client, "endpoint", state="working")) == is_working
    assert bool(listed(admin_client, "endpoint", state="failing")) == (status == "Failing")
    health = admin_client.get(f"/webhooks/v1/webhooks/{endpoint.public_id}/health").json()
    assert health["is_working"] == is_working


def list_owners(endpoint):
    return ["jo@acme.example"]


@pytest.mark.slow
def test_emails_and_alerts_wait_for_a_real_delivery(create, play, clock, configure):
    configure(OWNER_EMAILS=f"{__name__}.list_owners", ALERT_EMAILS=["ops@shop.example"])
    endpoint = create()

    def list_recipients(phrase):
        for _ in range(4):
            clock.advance(minutes=10)
            send_owner_emails()
            send_alerts()
        return sorted(message.to[0] for message in mail.outbox if phrase in message.subject + message.body)

    play(endpoint, "event event:500 event:500 event:500")
    assert set(list_recipients("500")) == {"jo@acme.example", "ops@shop.example"}
    play(endpoint, "test")
    assert list_recipients("working again") == []
    play(endpoint, "event")
    assert list_recipients("working again") == ["ops@shop.example"]
    # The owner is emailed once the receiver accepts an event that has failed.
    resend(OPERATOR, Delivery.objects.filter(state="pending").earliest("pk"))
    assert list_recipients("working again") == ["jo@acme.example", "ops@shop.example"]


@pytest.mark.parametrize("status", [400, 401, 403, 404, 405, 408, 413, 429, 500])
def test_only_a_rejection_proves_that_signatures_are_verified(create, play, receiver, portal, status):
    endpoint = create()
    play(endpoint, "test reenable")
    receiver.status = status
    text = text_of(portal.post(f"/portal/{endpoint.public_id}/forged-test/", follow=True))
    assert ("correctly rejected" in text) == (status <= 403)
    assert ("inconclusive" in text) == (status > 403)


@pytest.mark.parametrize(
    ("steps", "is_conclusive"),
    [
        ("", False),
        ("test:401", False),
        ("test event:401", False),
        ("test move", False),
        ("test:401 forged", False),
        ("test:401 test", True),
        ("test forged:401", True),
        ("event event:500", True),
    ],
)
def test_rejection_proves_nothing_unless_a_valid_signature_was_accepted(
    create, play, portal, steps, is_conclusive
):
    endpoint = create()
    play(endpoint, f"{steps} forged:401")
    url = f"/portal/tests/{Attempt.objects.latest('created_at').public_id}/"
    play(endpoint, "test:401" if is_conclusive else "test")  # A later request does not change the result.
    text = text_of(portal.get(url))
    assert ("correctly rejected" in text) == is_conclusive
    assert ("inconclusive" in text) != is_conclusive
