"""A customer follows the link in an email and recovers a disabled endpoint."""

from django.core import mail

from tests.browser.scene import HEALTHY
from tests.support.net.receiver import Reply
from webhooks_app import tasks
from webhooks_app.models import Delivery

from .customer import Customer


def get_emails(endpoint):
    return [f"it@{endpoint.tenant_id}.example"]


def test_customer_goes_from_the_email_to_a_recovered_endpoint(scene, inspector, live_server, settings):
    settings.WEBHOOKS = {
        **settings.WEBHOOKS,
        "ACTOR_RESOLVER": "tests.support.pages.portal_fixtures.actor_of",
        "OWNER_EMAILS": f"{__name__}.get_emails",
        "SITE_URL": live_server.url,
    }
    customer = Customer(inspector.page, live_server.url)

    def follow_email(subject):
        tasks.alert()
        message = mail.outbox.pop()
        assert (message.subject, mail.outbox) == (subject, [])
        assert "Missed events: 3\n" in message.body
        customer.page.goto(message.body.split()[-1])

    scene.webhook("acme", "Order sync")
    scene.set_response("acme", Reply(410))
    scene.orders("acme", 1)
    scene.orders("acme", 2, 3)
    follow_email("Endpoint was disabled: Order sync")
    customer.reads("because the server returned 410 Gone")
    inspector.check("portal-from-email")

    scene.set_response("acme", HEALTHY)
    customer.presses("Enable")
    customer.reads("3 events were missed", "Recover 3")
    inspector.check("portal-enabled-again")
    customer.presses("Send test event")
    customer.reads("A test succeeded, but the latest real event failed")
    scene.orders("acme", 4)
    follow_email("Endpoint is working again: Order sync")
    customer.reads("Since the first failure")
    customer.presses("Recover 3")
    customer.page.wait_for_url("**/recoveries/**")
    scene.work()
    assert Delivery.objects.filter(state="delivered", event__type="order.paid").count() == 4
