"""The pages from which a customer writes a receiver, and those of a disabled endpoint."""

from tests.support.net.receiver import Reply
from tests.support.pages.admin import list_url, page_url
from webhooks_app import endpoints

from .customer import Customer, catalog

__all__ = ["catalog"]


def test_rules_and_example(scene, inspector, operator, live_server):
    scene.webhook("acme", "Warehouse")
    endpoints.create(scene.receiver.url("acme"), ["order.*"], tenant="acme", description="Order sync")
    scene.work()
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto("/portal/security/")
    customer.reads("apply to Warehouse", "not retried", "apply to Order sync", "within 15 seconds")
    inspector.check("receiver-rules")
    customer.page.goto("/portal/events/?type=order.paid")
    customer.reads("can take the example for a real event")
    inspector.check("receiver-example")
    customer.presses("Send example event")
    customer.reads("webhook-test: true", '"order": 4711')
    inspector.check("receiver-result")

    customer.page.context.clear_cookies()
    operator.opens_the_overview()
    operator.logs_in()
    operator.goes_to(list_url("attempt"))
    operator.main.locator("#result_list tbody a").first.click()
    operator.reads('"order": 4711')
    inspector.check("receiver-admin-result")


def test_disabled_endpoint(scene, inspector, operator, live_server):
    endpoint = endpoints.update(scene.webhook("acme", "Warehouse"), policy_overrides={"waits": [3600]})
    scene.set_response("acme", Reply(500))
    scene.orders("acme", 1001, 1002)
    scene.set_response("acme", Reply(410))
    scene.orders("acme", 1003)
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"/portal/{endpoint.public_id}/")
    customer.reads("2 pending events will be missed unless the endpoint is enabled first.")
    inspector.check("disabled-portal")

    customer.page.context.clear_cookies()
    operator.opens_the_overview()
    operator.logs_in()
    for name, url in {"endpoint": page_url("endpoint", endpoint.pk), "list": list_url("delivery")}.items():
        operator.goes_to(url)
        operator.reads("This event will be missed")
        inspector.check(f"disabled-admin-{name}")


def test_unsigned_destination(scene, inspector, live_server, configure):
    configure(DESTINATIONS=["kinesis"], STATIC_HOSTS={"*.amazonaws.com": ["127.0.0.1"]})
    scene.work()
    customer = Customer(inspector.page, live_server.url)
    page = customer.page
    page.goto("/portal/add/?kind=kinesis")
    page.get_by_label("order.paid").check()
    page.get_by_label("Address", exact=True).fill("arn:aws:kinesis:eu-west-1:123456789012:stream/orders")
    page.get_by_label("Access key ID").fill("AKIDEXAMPLE")
    page.get_by_label("Secret access key").fill("hunter2")
    page.keyboard.press("Enter")
    customer.reads("you need no signing secret")
    inspector.check("unsigned-added")
    customer.presses("Skip for now")
    customer.presses("Settings")
    page.get_by_text("Advanced options").click()
    page.get_by_text("More options").click()
    customer.reads("Example: kinesis://")
    inspector.check("unsigned-settings")
