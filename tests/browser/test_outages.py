"""The overview and the portal during an outage and after the recovery."""

from datetime import timedelta
from typing import Any

from django.utils import timezone

from tests.browser.inspector import Inspector
from tests.browser.operator import Operator
from tests.browser.scene import BROKEN, HEALTHY, OPERATOR, Scene
from tests.support.api.rows import subscription
from tests.support.net.receiver import Reply
from webhooks_app.actions.jobs.recover import recover
from webhooks_app.models import Delivery, EndpointState, TopicSubscription

from .customer import Customer


def test_overview_shows_every_kind_of_outage(scene: Scene, inspector: Inspector, operator: Operator) -> None:
    replies = {"acme": Reply(410), "birch": HEALTHY, **{f"shop{number}": BROKEN for number in range(6)}}
    for tenant, reply in replies.items():
        scene.webhook(tenant, "Orders")
        scene.set_response(tenant, reply)
        scene.orders(tenant, 1, 2, 3)
    subscription()
    TopicSubscription.objects.update(error="connect")
    operator.opens_the_overview()
    operator.logs_in()
    operator.reads("6 of 8 endpoints are failing", "returned 410 Gone", "The topic cannot be read")
    inspector.check("outage-overview")
    operator.opens("Show all 7")
    operator.reads("Needs attention 7")
    inspector.check("outage-list")


def test_portal_shows_disabled_recovered_and_waiting(
    scene: Scene, inspector: Inspector, live_server: Any, settings: Any
) -> None:
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    endpoint, customer = scene.webhook("acme", "Orders"), Customer(inspector.page, live_server.url)
    scene.set_response("acme", Reply(410))
    scene.orders("acme", 1, 2, 3)
    inspector.page.goto("/portal/")
    customer.reads("Orders was disabled automatically", "3 events were missed.")
    inspector.check("outage-portal")
    customer.presses("View endpoint")
    customer.reads("No events are being sent.")
    inspector.check("outage-disabled")
    customer.presses("Enable")
    customer.reads("Endpoint enabled.")
    scene.set_response("acme", HEALTHY)
    recover(OPERATOR, endpoint, since=endpoint.created_at)
    scene.work()
    EndpointState.objects.update(hold_until=timezone.now() + timedelta(hours=1))
    scene.orders("acme", 4, 5)
    inspector.page.reload()
    customer.reads("2 events are pending")
    inspector.check("outage-recovered")
    customer.presses("Activity")
    customer.reads("including 3 recovered")


def test_stall_and_dismissal(
    scene: Scene, inspector: Inspector, operator: Operator, live_server: Any, settings: Any
) -> None:
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
    }
    endpoint = scene.webhook("acme", "Orders")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1)
    scene.set_response("acme", HEALTHY)
    scene.orders("acme", 2)
    EndpointState.objects.update(hold_until=timezone.now() + timedelta(hours=1))
    scene.orders("acme", 3, 4)
    earlier = timezone.now() - timedelta(minutes=40)
    Delivery.objects.filter(state="pending").update(due_at=earlier)
    times = dict.fromkeys(("progress_at", "last_success_at", "last_failure_at", "due_at", "next_at"), earlier)
    EndpointState.objects.update(hold_until=None, **times)
    operator.opens_the_overview()
    operator.logs_in()
    operator.reads("Deliveries are delayed", f"no progress for 40 min at {endpoint.public_id}")
    inspector.check("stall-overview")
    operator.opens("Orders")
    operator.reads("Delayed since", "1 missed, 2 waiting")
    inspector.check("stall-endpoint")
    customer = Customer(inspector.page, live_server.url)
    inspector.page.goto(f"/portal/{endpoint.public_id}/")
    customer.reads("2 events are pending", "A problem on our side is delaying the events.")
    inspector.check("stall-portal")
    scene.work()
    inspector.page.reload()
    customer.reads("1 event was missed")
    inspector.check("stall-ended")
    customer.presses("Dismiss without recovering")
    customer.reads("The missed events were dismissed.")
    assert "was missed" not in inspector.page.content()
