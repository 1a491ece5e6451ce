"""A customer adds a pull endpoint in the portal."""

from tests.support.pipeline.pulling import send
from webhooks_app import endpoints
from webhooks_app.models import EndpointState

from .customer import HOME, Customer


def test_customer_adds_a_pull_endpoint(inspector, scene, live_server, settings):
    options = {"PULL_ENDPOINTS": True, "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of"}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **options}
    scene.work()
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}add/")
    customer.presses("Add a pull endpoint")
    customer.page.locator('input[name="events"][value="*"]').check()
    inspector.check("portal-pull-add")
    customer.presses("Add endpoint")
    customer.reads("whsec_", "whpull_", "import requests")
    inspector.check("portal-pull-token")
    EndpointState.objects.update(health_warning="not_polled")
    customer.presses("Send test event")
    customer.reads("Not polled", "Never polled", "No consumer is polling")
    inspector.check("portal-pull-not-polled")
    customer.presses("Run a consumer")
    customer.presses("Rotate token")
    customer.reads("You cannot undo this.")
    inspector.check("portal-pull-rotate")
    customer.presses("Rotate token")
    customer.reads("whpull_")
    inspector.check("portal-pull-consumer")


def test_delivery_shows_what_the_consumer_reported(inspector, scene, live_server, settings):
    options = {"PULL_ENDPOINTS": True, "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of"}
    settings.WEBHOOKS = {**settings.WEBHOOKS, **options}
    endpoint = endpoints.create_pull(["*"], "acme").endpoint
    send(1)
    [message] = endpoints.pull(endpoint)
    endpoints.nack(endpoint, [message.lease_id], reason="<b>Order 7</b> does not exist.")
    customer = Customer(inspector.page, live_server.url)
    customer.page.goto(f"{HOME}deliveries/{message.id}/")
    customer.reads("Failed in the consumer", "<b>Order 7</b> does not exist.")
    inspector.check("portal-pull-failed")
    endpoints.ack(endpoint, [message.id])
    customer.page.reload()
    customer.reads("Acknowledged", "The consumer acknowledged the event.")
    inspector.check("portal-pull-acknowledged")
