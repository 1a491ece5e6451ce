"""A receiver fails for 12 hours, and its owner gets from the email to an empty backlog."""

from datetime import timedelta

from django.core import mail
from django.utils import timezone

from tests.browser.scene import BROKEN, HEALTHY
from tests.support.pipeline.fixtures import Clock
from webhooks_app import create_endpoint, endpoints, event_types, tasks
from webhooks_app.db import transactions
from webhooks_app.models import Delivery, Endpoint

from .customer import Customer

HOURS = 12


def get_emails(endpoint):
    return [f"it@{endpoint.tenant_id}.example"]


def test_outage_ends_with_everything_delivered(scene, inspector, live_server, settings, monkeypatch):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
        "OWNER_EMAILS": f"{__name__}.get_emails",
        "SITE_URL": live_server.url,
    }
    clock = Clock()
    real_now = timezone.now
    monkeypatch.setattr(timezone, "now", lambda: clock(real_now()))
    monkeypatch.setattr(transactions, "translate", lambda _: timezone.now())
    customer = Customer(inspector.page, live_server.url)

    def read_email(subject):
        tasks.alert()
        assert [message.subject for message in mail.outbox] == [subject]
        return mail.outbox.pop().body

    create_endpoint(scene.receiver.url("acme"), ["order.*"], tenant="acme", description="Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 0, 1)
    clock.advance(hours=1)
    scene.work()
    link = read_email("Endpoint is failing: Order sync").split()[-1]
    for hour in range(1, HOURS):
        scene.orders("acme", 2 * hour, 2 * hour + 1)
        clock.advance(hours=1)
    # Jitter can put a retry into the next minute, and the number on the button leaves those out.
    while Delivery.objects.filter(due_at__lt=timezone.now() + timedelta(minutes=10)).exists():
        clock.advance(minutes=5)
        scene.work()
    customer.page.goto(link)
    customer.reads("Failing since")

    scene.set_response("acme", HEALTHY)
    customer.presses("Send test event")
    customer.reads(
        "A test succeeded, but the latest real event failed",
        "24 events are waiting for a later retry.",
        "Recover 24",
    )
    inspector.check("repair-tested")

    scene.orders("acme", 9999)
    body = read_email("Endpoint is working again: Order sync")
    assert "Recover them to receive them now." in body
    customer.page.goto(body.split()[-1])
    customer.presses("Recover 24")
    customer.reads("Recovering 24 events")
    scene.work()
    customer.reads("Recovery finished", "24 of 24 delivered", "No events are left to recover.")
    inspector.check("repair-finished")
    sent = {event_id for _, event_id in scene.receiver.accepted}
    assert set(Delivery.objects.values_list("event__public_id", flat=True)) <= sent
    assert not Delivery.objects.exclude(state="delivered").exists()


def test_missed_and_retrying_events_share_one_button(scene, inspector, operator, live_server, settings):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    endpoint = scene.webhook("acme", "Order sync")
    Endpoint.objects.update(created_at=timezone.now() - timedelta(days=3))
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2)
    endpoints.update(endpoint, policy_overrides={"waits": [8 * 3600]})
    scene.orders("acme", 3, 4, 5)
    scene.set_response("acme", HEALTHY)
    event_id = endpoints.test(endpoint).event_id
    operator.opens_the_overview()
    operator.logs_in()
    inspector.page.goto("/admin/webhooks_app/endpoint/customer/?tenant=acme")
    operator.reads("Recover 5")
    inspector.check("repair-customer")

    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"/portal/{endpoint.public_id}/")
    customer.reads("2 events were missed. 3 events are waiting for a later retry.", "Recover 5")
    inspector.check("repair-endpoint")
    customer.page.get_by_role("searchbox").fill(event_id)
    customer.presses("Search")
    inspector.check("repair-test-search")
    customer.presses("View test event")
    customer.reads(event_id)
    customer.presses("Dismiss without recovering")
    customer.reads("The missed events were dismissed.", "Recover 3")
    customer.page.goto(f"/portal/{endpoint.public_id}/recover/")
    customer.reads("All missed events, including dismissed ones")
    inspector.check("repair-dismissed")


def test_event_picker_shows_every_type(scene, inspector, live_server, settings, monkeypatch):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    monkeypatch.setattr(event_types, "_types", {})
    for noun in ("customer", "invoice", "order", "payout", "refund", "shipment"):
        for verb in ("created", "updated", "deleted"):
            event_types.event_type(f"{noun}.{verb}", title=f"The {noun} was {verb}")
    scene.work()
    Customer(inspector.page, live_server.url).page.goto("/portal/add/")
    assert inspector.page.locator(".wh-types").evaluate("list => list.scrollHeight - list.clientHeight") == 0
    inspector.check("picker-all-types")
