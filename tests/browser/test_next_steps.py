"""A test result leads to the next step of a repair, and the form keeps its input beside the examples."""

from playwright.sync_api import expect

from tests.browser.customer import HOME, Customer, catalog
from tests.browser.scene import BROKEN, HEALTHY, OPERATOR
from tests.support.pages.admin import list_url, page_url
from webhooks_app import create_endpoint, endpoints
from webhooks_app.actions.endpoints.lifecycle import disable

__all__ = ["catalog"]


def test_disabled_endpoint_is_enabled_and_recovered(scene, inspector, live_server):
    endpoint = scene.webhook("acme", "Warehouse")
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2)
    disable(OPERATOR, endpoint, reason="failing")
    scene.orders("acme", 3)
    scene.set_response("acme", HEALTHY)
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}{endpoint.public_id}/")
    customer.presses("Send test event")
    customer.reads("Warehouse is not ready", "3 events were missed.")
    inspector.check("next-enable")
    customer.presses("Enable")
    customer.reads("Endpoint enabled.")
    customer.presses("Recover 3")
    customer.reads("Recovering 3 events")
    scene.work()
    customer.reads("3 of 3 delivered")


def test_ordered_backlog_is_counted(scene, inspector, live_server):
    options = {"description": "Ledger", "ordering": "fifo", "policy_overrides": {"waits": [3600]}}
    endpoint = create_endpoint(scene.receiver.url("acme"), ["order.*"], tenant="acme", **options).endpoint
    scene.set_response("acme", BROKEN)
    scene.orders("acme", 1, 2, 3)
    scene.set_response("acme", HEALTHY)
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}{endpoint.public_id}/")
    customer.presses("Send test event")
    customer.reads("Ledger is not ready", "2 other events are pending.")
    inspector.check("next-recover")


def test_endpoint_without_event_types_is_not_ready(scene, admin_client, inspector, live_server):
    page = inspector.page
    cookie = {"name": "sessionid", "value": admin_client.cookies["sessionid"].value, "url": live_server.url}
    page.context.add_cookies([cookie])
    endpoint = scene.webhook("acme", "Warehouse")
    scene.orders("acme", 1)
    endpoints.update(endpoint, event_types=[])
    for name, url in (("list", list_url("endpoint")), ("page", page_url("endpoint", endpoint.pk))):
        page.goto(url)
        expect(page.locator(".wh-pill", has_text="Not ready")).to_be_visible()
        inspector.check(f"unready-admin-{name}")
    customer = Customer(page, live_server.url)
    customer.page.goto(HOME)
    customer.reads("Not ready", "No event types are selected")
    inspector.check("unready-portal")


def test_examples_leave_the_form_as_it_is(scene, inspector, live_server):
    scene.work()
    page = Customer(inspector.page, live_server.url).page
    page.goto(f"{HOME}add/")
    page.get_by_label("Description").fill("Order sync")
    page.get_by_label("order.paid").check()
    page.get_by_text("View example payloads").click()
    page.locator("summary", has_text="order.paid").click()
    expect(page.get_by_text('"total": "129.90"')).to_be_visible()
    expect(page.get_by_label("Description")).to_have_value("Order sync")
    expect(page.get_by_label("order.paid")).to_be_checked()
    inspector.check("next-examples")
