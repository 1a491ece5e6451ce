"""A customer finds one order's event and resends it, with production settings for static files."""

from typing import Any

from playwright.sync_api import expect

from tests.browser.inspector import Inspector
from tests.browser.scene import BROKEN, HEALTHY, Scene
from webhooks_app.models import Attempt, Event

from .customer import HOME, Customer, catalog

__all__ = ["catalog"]


def test_customer_replays_a_filtered_period(scene: Scene, inspector: Inspector, live_server: Any) -> None:
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 4711, 4712)
    page, customer = inspector.page, Customer(inspector.page, live_server.url)
    page.goto(f"{HOME}deliveries/?type=order.paid&since=1h&q=4711&state=delivered")
    customer.presses("Replay a period")
    expect(page.get_by_label("Event type")).to_have_value("order.paid")
    inspector.check("replay-filters")
    customer.presses("Count events")
    customer.reads("Replay 2 events?")
    customer.reads("Search: 4711")
    inspector.check("replay-confirmation")


def test_customer_finds_an_order_and_resends_it(scene: Scene, inspector: Inspector, live_server: Any) -> None:
    scene.webhook("acme", "Order sync")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 4711)
    scene.set_response("acme", HEALTHY)
    scene.orders("acme", *range(4712, 4738))
    page, customer = inspector.page, Customer(inspector.page, live_server.url)
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.goto(f"{HOME}deliveries/")
    expect(page.get_by_role("main")).not_to_contain_text("order 4711")

    page.get_by_text("Filter by endpoint").click()
    page.get_by_label("Event type").fill("order.paid")
    page.get_by_label("Search deliveries").fill("#4711")
    customer.presses("Search")
    customer.reads("order 4711")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_text("Export", exact=True).click()
    inspector.check("search-results")
    with page.expect_download() as download:
        customer.presses("Deliveries (CSV)")
    _, row = download.value.path().read_text("utf-8").splitlines()
    assert ",order 4711," in row

    customer.presses("order.paid")
    customer.reads("Failed: Your server returned 500")
    page.get_by_text("Copy as curl").click()
    page.locator(".wh-code:has(#curl-command)").get_by_role("button").click()
    customer.reads("Copied")
    assert page.evaluate("navigator.clipboard.readText()") == page.locator("#curl-command").text_content()
    inspector.check("search-delivery")
    customer.presses("Resend")
    customer.reads("Resent successfully.")
    resent = Attempt.objects.get(trigger="manual", http_status=200)
    assert resent.event_id == Event.objects.get(subject="order 4711").public_id

    Event.objects.filter(subject="order 4712").update(outbox_alias=None)
    page.goto(f"{HOME}deliveries/?since=1h")
    customer.presses("Replay a period")
    customer.presses("Count events")
    customer.reads("Replay 26 events?", "1 event skipped")
    inspector.check("search-replay")
    customer.presses("Replay 26 events")
    customer.reads("26 events queued")


def test_operator_finds_an_order_and_copies_its_request(
    scene: Scene, inspector: Inspector, admin_client: Any, live_server: Any
) -> None:
    scene.webhook("acme", "Order sync")
    scene.orders("acme", 4711, 4712)
    page, session = inspector.page, admin_client.cookies["sessionid"].value
    page.context.add_cookies([{"name": "sessionid", "value": session, "url": live_server.url}])
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.goto("/admin/webhooks_app/delivery/?q=Acme+4711")
    inspector.check("search-admin-results")
    page.locator("#result_list").get_by_role("link", name="order.paid").click()
    page.get_by_text("Copy as curl").click()
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    assert '"order":4711' in page.evaluate("navigator.clipboard.readText()")
    inspector.check("search-admin-delivery")
    page.goto("/admin/webhooks_app/attempt/")
    inspector.check("search-admin-attempts")
